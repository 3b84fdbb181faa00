"""Applications that use Kafka's protocol."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable

from broker.protocols.kafka.errors import Code
from magnetar.murmur3 import murmur3_32
from magnetar.topic import TopicName
from tests.broker.protocols.kafka.fuzz import COMPRESSIONS
from tests.broker.protocols.kafka.raw import RawClient, connected
from tests.lifecycle.model import Topic, colour_of
from tests.lifecycle.sites import KEY
from tests.lifecycle.steps.registry import open_topics, step
from tests.lifecycle.verdict import MANUAL, Violation, attempts
from tests.lifecycle.world import PRODUCER, World, full
from tests.sim.kafka import wire

RETRIABLE = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.NOT_LEADER_OR_FOLLOWER, Code.REQUEST_TIMED_OUT)


async def _at_leader(
    world: World, role: str, name: TopicName, call: Callable[[RawClient], Awaitable]
):
    """Return the first result without an error that any broker gives."""
    user, password = f"{name.tenant}/{name.namespace}/{role}", f"token:{KEY.sign({'sub': role})}"
    async for _ in attempts():
        for address in world.active.kafka_addresses:
            async with connected(address) as client:
                await client.log_in(user, password)
                if not (result := await call(client)).error:
                    return result
            if result.error not in RETRIABLE:
                raise Violation(MANUAL, f"a Kafka client cannot use {name}: {result}")
    raise Violation(MANUAL, f"no broker leads {name}: {result}")


@step(4, open_topics)
async def publish_with_kafka(world: World, topic: Topic) -> None:
    """Send one batch of an idempotent producer to each partition, twice."""
    numbers, name = (
        world.new_messages(topic, world.random.randint(1, 8)),
        TopicName.parse(full(topic)),
    )
    partitions = (await world.admin.topics.get(name.full)).partitions or 1
    code, compress = world.random.choice(COMPRESSIONS)
    ids = {"producer_id": world.random.getrandbits(60), "producer_epoch": 0, "base_sequence": 0}
    by_partition = defaultdict(list)
    for number in numbers:
        key, colour = f"key-{number % 7}", colour_of(number).encode()
        headers = [(b"colour", colour), (b"magnetar.tag", colour)]
        record = wire.TIME_MS, key.encode(), b"%d" % number, headers
        by_partition[murmur3_32(key) % partitions].append(record)
    for index, records in by_partition.items():
        content = wire.batch(*records, compress=compress, attributes=code, **ids)

        async def produce(client: RawClient, content=content, index=index):
            result = await client.produce(name.local, content, index)
            if result.error == Code.DUPLICATE_SEQUENCE_NUMBER:  # the original is deleted already
                result.error = 0
            return result

        first, again = [await _at_leader(world, PRODUCER, name, produce) for _ in range(2)]
        if again.base_offset not in (first.base_offset, -1):
            raise Violation(MANUAL, f"a resent batch of {name} got another offset: {again}")
    world.model.confirm(topic, numbers)
