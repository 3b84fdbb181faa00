"""Only producers above the publish rate are slowed down."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from broker.api.requests import SYSTEM
from broker.protocols.rpc.producer_stream import ProducerStream
from broker.protocols.rpc.waiting_frames import Reservations
from magnetar import Client
from magnetar.entry import encode_batch
from magnetar.errors import OperationTimeout
from magnetar.sending.producer_core import ProducerCore
from magnetar.wire import broker_pb2 as pb
from tests.broker.topic.rates.conftest import Limited
from tests.broker.world import TOPIC, Publisher, TestClock, settle
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("topic", "delay_s"),
    [("t", None), ("t", 3_600), ("non-persistent://public/default/t", None)],
    ids=["persistent", "delayed", "non-persistent"],
)
async def test_messages_are_stored_at_the_rate(
    limited: Limited, topic: str, delay_s: int | None
) -> None:
    await limited.limit(publish_rate_messages=100)
    producer = await limited.client.create_producer(topic, "eager")

    tickets = await producer.send_many([b"m"] * 250, deliver_after=delay_s)

    for stored in (100, 150, 200):
        await eventually(lambda stored=stored: producer.acknowledged_messages >= stored)
        assert await limited.blocked(topic, "publish_rate") == (
            "publishing is limited to 100 messages per second (policy publish_rate_messages);"
            " slowed down: eager"
        )
        assert limited.node.broker.parts.counters.published_messages == stored
        limited.now_s += 0.5
    assert len(set(await tickets)) == 250


async def test_each_partition_has_the_rate(limited: Limited) -> None:
    await limited.limit(publish_rate_messages=100)
    await limited.client.admin.topics.create("t", partitions=2)

    for number in range(2):
        producer = await limited.client.create_producer(f"t-partition-{number}")
        await producer.send_many([b"m"] * 150)

    await eventually(lambda: limited.node.broker.parts.counters.published_messages >= 200)
    assert "t-partition-0: publishing is limited" in await limited.blocked("t", "publish_rate")
    assert limited.node.broker.parts.counters.published_messages == 200


async def test_neighbours_on_the_connection_go_on_while_a_producer_waits(limited: Limited) -> None:
    await limited.client.admin.policies.set({"publish_rate_bytes": "1KB"}, topic="slow")
    slow = await limited.client.create_producer("slow")
    neighbour = await limited.client.create_producer("fast")
    waiting = await slow.send_many([bytes(1 << 20)] * 15)  # more than HTTP/2's window
    assert "1,024 bytes per second" in await limited.blocked("slow", "publish_rate")

    await (await neighbour.send_many([bytes(1 << 20)] * 15))

    assert slow.acknowledged_messages == 0
    topic = await limited.node.topic(slow.topic)
    assert [len(batches) for batches in topic.publishing.throttle.waiting.values()] == [1]
    await limited.client.admin.policies.set({"publish_rate_bytes": 0}, topic="slow")
    assert len(await waiting) == 15


async def test_frames_with_an_unknown_field_wait_too(limited: Limited) -> None:
    await limited.limit(publish_rate_messages=1)
    topic, field_15 = await limited.node.topic(), b"\x78\x01"

    async def frames() -> AsyncIterator[bytes]:
        for number in range(100):
            batch = encode_batch("p", number, [b"m"], publish_time_ms=1)
            yield pb.ProduceRequest(batches=[batch]).SerializeToString() + field_15
        await asyncio.Event().wait()

    stream = ProducerStream(
        limited.node.broker, SYSTEM, SimpleNamespace(write=asyncio.Queue().put), Reservations()
    )
    serving = asyncio.ensure_future(
        stream.run(pb.OpenProducer(topic=TOPIC, producer_name="p"), frames())
    )
    try:
        await limited.blocked(TOPIC, "publish_rate")
        assert [len(batches) for batches in topic.publishing.throttle.waiting.values()] == [1]
    finally:
        serving.cancel()
        await asyncio.wait([serving])


@pytest.mark.parametrize("rate", [{"publish_rate_messages": 100}, {"publish_rate_bytes": 100_000}])
async def test_a_redrive_fits_its_batches_to_the_rate_of_its_target(rate: dict[str, int]) -> None:
    """One large batch would hold up the target's other producers, and outlast the patience."""
    async with (
        InProcessCluster() as made,
        made.broker("b1") as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        await client.admin.policies.set(rate, topic=TOPIC)
        await (await (await client.create_producer("dead")).send_many([bytes(1_000)] * 50))
        before = node.broker.parts.counters.published_batches

        assert (await client.redrive("dead", to=TOPIC)).moved == 50

        assert node.broker.parts.counters.published_batches - before >= 5


async def test_producers_of_a_topic_take_turns(limited: Limited) -> None:
    await limited.limit(publish_rate_messages=64)
    eager, modest = await Publisher.open(limited.node), await Publisher.open(limited.node)
    for _ in range(100):
        eager.session.publish(eager.batch(b"m"))
    modest.session.publish(modest.batch(b"m"))

    limited.now_s += 2 / 64

    await eventually(lambda: bool(modest.receipts))
    assert len(eager.receipts) == 65


async def test_a_producer_that_leaves_takes_its_debt_with_it(limited: Limited) -> None:
    await limited.limit(publish_rate_messages=10)
    eager, modest = await Publisher.open(limited.node), await Publisher.open(limited.node)
    eager.session.publish(eager.batch(*[b"m"] * 10_000))
    modest.session.publish(modest.batch(b"m"))
    await settle()
    assert not modest.receipts

    eager.session.close()

    await eventually(lambda: bool(modest.receipts))
    assert limited.node.broker.parts.counters.published_messages == 1


async def test_a_producer_is_notified_when_it_is_throttled_and_when_no_longer(
    limited: Limited, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("broker.topic.publishing.throttle.THROTTLED_S", 0.01)
    await limited.limit(publish_rate_messages=100)
    producer = await limited.client.create_producer("t")
    tickets = await producer.send_many([b"m"] * 101)
    await eventually(lambda: producer._core.seconds_to_expiry() == float("inf"))

    limited.client_clock.ahead_s += 3_600
    limited.now_s += 1

    assert len(await tickets) == 101
    await eventually(lambda: producer._core._throttled_until_s < float("inf"))
    assert not (await limited.client.admin.topics.stats("t")).blocked


def test_the_send_timeout_starts_again_when_a_throttled_producer_loses_its_broker() -> None:
    clock = TestClock()
    core = ProducerCore(clock, send_timeout_s=300)
    core.opened("p", 1, -1, 0)
    batch = core.add(b"m")
    core.paced(1, 0, throttled=True)
    clock.ahead_s += 3_600
    core.disconnected()
    assert not core.expire()

    clock.ahead_s += 300

    assert core.expire() == [batch]
    assert isinstance(batch.outcome, OperationTimeout)


async def test_small_messages_are_batched_within_a_small_size_limit(limited: Limited) -> None:
    await limited.limit(max_message_size_bytes=1024)
    producer = await limited.client.create_producer("t")

    for _ in range(100):
        producer.send(bytes(100))

    await producer.flush()
