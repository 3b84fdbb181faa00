"""Producers move their pending messages to the new partitions."""

import asyncio

import pytest

from magnetar import CompressionType, ProducerAccessMode
from magnetar.errors import InvalidArgument, ProducerBusy, ResourceInUse, TopicTerminated
from magnetar.murmur3 import murmur3_32
from tests.client.resizing.keyed import TOPIC, WAIT_MS, Traffic, consumed, partition
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def resize_unnoticed(cluster, producer, partitions: int) -> None:
    """Resize the topic, and let the producer find out only when a batch is refused."""
    busy = producer._partitions._following = asyncio.get_running_loop().create_future()
    await cluster.resize(partitions)
    busy.set_result(None)


async def test_a_moved_message_keeps_all_its_fields(cluster):
    await cluster.create(1, "s")
    producer = await cluster.client.create_producer(TOPIC, compression_type=CompressionType.LZ4)
    consumer = await cluster.client.subscribe(TOPIC, "s")
    await resize_unnoticed(cluster, producer, 3)

    plain = producer.send(
        b"a", {"p": "v"}, "key", "order", event_timestamp=7, tag="t", time_to_live=60
    )
    delayed = producer.send(b"b", partition_key="key", deliver_after=3_600)

    message = await consumer.receive(WAIT_MS)
    assert message.message_id == await plain
    assert (await plain).partition == (await delayed).partition == murmur3_32("key") % 3 != 0
    assert (message.data, message.properties, message.tag) == (b"a", {"p": "v"}, "t")
    assert (message.partition_key, message.ordering_key) == ("key", "order")
    assert message.event_timestamp == 7
    assert message.entry.view.expires_after_ms(message.index) == 60_000
    (listed,) = (await cluster.client.admin.schedule.list(TOPIC)).messages
    assert listed.scheduled_id == await delayed


async def test_resent_batches_are_stored_once_when_owners_change_during_resizes(cluster):
    await cluster.create(3, "s")
    traffic = await cluster.traffic()

    async with traffic.running():
        for size in (1, 4, 2, 5):
            await asyncio.gather(cluster.resize(size), cluster.topics.unload(TOPIC))

    traffic.check(await consumed(await cluster.client.subscribe(TOPIC, "s"), len(traffic.tickets)))
    assert (await cluster.topics.stats(TOPIC)).messages <= len(traffic.tickets)


async def test_send_many_with_a_small_queue_keeps_its_key_in_order(cluster):
    await cluster.create(2, "s")
    producer = await cluster.client.create_producer(TOPIC, max_pending_bytes=2_000)
    payloads = [b"%d" % number for number in range(6_000)]

    sending = asyncio.create_task(producer.send_many(payloads, partition_key="key"))
    for size in (5, 1, 4):
        await cluster.resize(size)
    ids = await (await sending)

    messages = await consumed(await cluster.client.subscribe(TOPIC, "s"), len(payloads))
    assert [one.data for one in messages] == payloads
    assert [one.message_id for one in messages] == ids


async def test_close_waits_for_messages_that_have_to_move(cluster):
    await cluster.create(4, "s")
    traffic = await cluster.traffic()
    await resize_unnoticed(cluster, traffic.producer, 2)

    traffic.queue()
    await traffic.producer.close()

    assert {one.result().partition for one in traffic.tickets} == {0, 1}


async def test_a_router_is_asked_again_and_its_error_fails_only_that_message(cluster):
    await cluster.create(4, "s")
    producer = await cluster.client.create_producer(
        TOPIC, message_router=lambda message, count: 3 if message.content == b"3" else count - 1
    )
    await resize_unnoticed(cluster, producer, 2)

    good, bad = producer.send(b"last"), producer.send(b"3")

    with pytest.raises(InvalidArgument, match="message router"):
        await producer.flush()
    assert (await good).partition == 1 and good.error is None
    assert isinstance(bad.error, InvalidArgument)


async def test_an_exclusive_producer_stays_exclusive(cluster):
    await cluster.create(2, "s")
    traffic = await cluster.traffic(access_mode=ProducerAccessMode.Exclusive)
    epoch = traffic.producer.topic_epoch

    for size in (1, 3):
        await cluster.resize(size)
        await traffic.send()

    assert traffic.producer.topic_epoch == epoch
    with pytest.raises(ProducerBusy):
        await cluster.client.create_producer(partition(2))


async def test_a_producer_that_waited_for_access_takes_over_after_a_shrink(cluster):
    await cluster.create(4, "s")
    first = await cluster.traffic(access_mode=ProducerAccessMode.Exclusive)
    second = asyncio.create_task(cluster.traffic(access_mode=ProducerAccessMode.WaitForExclusive))

    async def is_waiting():
        return (await cluster.topics.stats(TOPIC)).waiting_producers

    await eventually(is_waiting)
    await cluster.resize(2)
    await cluster.until_drained()
    await first.producer.close()

    await (await second).send()


@pytest.mark.parametrize("options", [{"initial_sequence_id": -1}, {}])
async def test_a_producer_with_sequence_ids_keeps_its_partitions(cluster, options):
    await cluster.create(3, "s")

    async def run_import(messages: int):
        producer = await cluster.client.create_producer(TOPIC, "import", **options)
        traffic = Traffic(producer)
        for number in range(messages):
            traffic.queue(1, sequence_id=None if options else number)
        await producer.flush()
        return traffic

    traffic = await run_import(50)
    with pytest.raises(ResourceInUse, match=r"producer 'import' at .* sets sequence ids"):
        await cluster.resize(2)
    await cluster.resize(5)
    traffic.queue(1, sequence_id=None if options else 50)
    await traffic.producer.close()
    await cluster.resize(1)

    traffic = await run_import(100)
    await traffic.producer.close()
    assert (await cluster.topics.stats(TOPIC)).messages == 100
    traffic.check(await consumed(await cluster.client.subscribe(TOPIC, "s"), 100))

    await cluster.until_drained()
    with pytest.raises(InvalidArgument, match=r"first used with 3 partitions.*choose a new name"):
        await run_import(1)


async def test_a_named_producer_outlives_the_deletion_of_its_partitions(cluster):
    await cluster.create(4)
    traffic = await cluster.traffic(producer_name="app")
    consumer = await cluster.client.subscribe(TOPIC, "s")
    messages = []

    for size in (1, 4, 2):
        await cluster.resize(size)
        await cluster.until_drained()
        await traffic.send()
        messages += await consumed(consumer, 100)

    traffic.check(messages)


@pytest.mark.parametrize("size", [1, 6])
async def test_a_producer_learns_that_the_topic_was_terminated_after_a_resize(cluster, size):
    await cluster.create(3, "s")
    traffic = await cluster.traffic()
    await resize_unnoticed(cluster, traffic.producer, size)
    await cluster.topics.terminate(TOPIC)
    traffic.producer._partitions._on_outdated()

    with pytest.raises(TopicTerminated):
        await traffic.send()


async def test_messages_that_a_backlog_quota_holds_move_too(cluster):
    await cluster.create(2, "s")
    await cluster.client.admin.policies.set({"backlog_quota_bytes": 500}, topic=TOPIC)
    traffic = await cluster.traffic(batching_max_messages=10)

    async def is_held():
        traffic.queue(50)
        return (await cluster.topics.stats(partition(0))).blocked

    await eventually(is_held)
    for size in (5, 1):
        await cluster.resize(size)
        traffic.queue()

    traffic.check(await consumed(await cluster.client.subscribe(TOPIC, "s"), len(traffic.tickets)))
