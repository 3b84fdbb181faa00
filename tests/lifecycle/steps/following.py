"""Readers and Kafka consumers start, and stay connected during the next steps."""

from magnetar import InitialPosition
from tests.lifecycle.followers import KAFKA_MODES, Follower, KafkaFollower, ReaderFollower
from tests.lifecycle.log_model import Log
from tests.lifecycle.model import Topic
from tests.lifecycle.reading import check_followers, check_log
from tests.lifecycle.steps.registry import logs, open_topics, step
from tests.lifecycle.world import NAMESPACE, World, full

MAX_FOLLOWERS = 3


def _if_room(world: World, targets: list) -> list:
    return targets if len(world.followers) < MAX_FOLLOWERS else []


@step(3, lambda world: _if_room(world, [*open_topics(world), *logs(world)]))
async def start_reader(
    world: World, topic: Topic | Log, start: InitialPosition | None = None
) -> None:
    start = start or world.random.choice((InitialPosition.Earliest, InitialPosition.Latest))
    compacted = isinstance(topic, Log) and world.chance(0.5)
    follower = ReaderFollower(world.new_name("reader"), world.active, topic.name)
    world.note(f"{follower} from {start.name}{', compacted' * compacted}")
    await _note_erased(world, follower)
    if start is InitialPosition.Latest:
        follower.after = world.new_number()
    world.followers.append(follower)
    await follower.open(world.reader_client(), full(topic), start, compacted=compacted)


@step(2.5, lambda world: _if_room(world, logs(world)))
async def start_kafka_consumer(world: World, log: Log) -> None:
    mode = world.random.choice(KAFKA_MODES)
    follower = KafkaFollower(world.new_name("kafka"), world.active, log.name)
    world.note(f"{follower}, {mode}")
    await _note_erased(world, follower)
    log.has_group |= mode != "assign"
    follower.open(NAMESPACE, log.partitions, mode)
    world.followers.append(follower)


async def _note_erased(world: World, follower: Follower) -> None:
    if (log := world.model.logs.get(follower.topic)) is not None:
        now_ms = world.clock.wall_ms()
        await check_log(world, log)
        follower.erased = log.erased(now_ms)


@step(0.7, lambda world: world.followers)
async def stop_follower(world: World, follower: Follower) -> None:
    await check_followers(world, [follower])
    await world.stop_followers(one for one in world.followers if one is follower)
