"""Operators compact topics, and applications read the latest values."""

from magnetar.admin.topic_values import TopicStats
from tests.lifecycle.checks import check_topic
from tests.lifecycle.log_model import Log
from tests.lifecycle.model import Topic
from tests.lifecycle.reading import read_all
from tests.lifecycle.steps.publishing import until_due
from tests.lifecycle.steps.registry import step, topics
from tests.lifecycle.verdict import LOST, MANUAL, require, require_eventually
from tests.lifecycle.world import World, full, number_of


async def _latest(world: World, topic: Topic, *, read_compacted: bool) -> dict[tuple, int]:
    """Return the last message of each key in each partition."""
    found = await read_all(world, world.active, topic, compacted=read_compacted)
    return {(one.topic_name, one.partition_key): number_of(one) for one in found}


async def compact_and_wait(world: World, topic: Topic | Log) -> TopicStats:
    await world.admin.topics.compact(full(topic))

    async def has_ended() -> bool:
        state = (await world.admin.topics.stats(full(topic))).compaction
        return state is None or state.status in ("SUCCESS", "NOT_RUN")

    await require_eventually(has_ended, f"{topic} is compacted")
    return await world.admin.topics.stats(full(topic))


@step(2, topics)
async def compact(world: World, topic: Topic) -> None:
    """A compaction changes no latest value, and takes nothing from ordinary subscriptions."""
    await until_due(world, topic)
    await check_topic(world, topic)
    before = await _latest(world, topic, read_compacted=True)
    await compact_and_wait(world, topic)
    after = await _latest(world, topic, read_compacted=True)
    # Retention may delete acknowledged messages until the topic is first compacted.
    lost = [key for key, number in before.items() if key not in after and number in topic.stored]
    require(not lost, LOST, f"the compaction of {topic} lost the keys {lost}")
    topic.compacted_keys |= {key for (_, key), n in after.items() if key and n in topic.stored}
    in_log = await _latest(world, topic, read_compacted=False)
    if after == await _latest(world, topic, read_compacted=True):  # or a peer has sent more
        stale = [key for key, number in in_log.items() if after.get(key) != number]
        require(not stale, MANUAL, f"{topic} has old compacted values for {stale}")
    await check_topic(world, topic)
