"""Erasure by the maximum lag, where it meets redelivery, dead letters and transactions."""

from datetime import timedelta
from functools import partial

import pytest

from magnetar import ConsumerType, DeadLetterPolicy
from magnetar.errors import InvalidArgument, MessageNotFound
from metadata.compaction import NOT_COMPACTED
from tests.broker.topic.compaction.compacted import (
    compact,
    owned,
    publish,
    read_all,
    set_policies,
    shown,
)
from tests.broker.topic.compaction.maintained import backlog, settle
from tests.client.resizing.keyed import TOPIC, WAIT_MS, consumed, read
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

KINDS = pytest.mark.parametrize(
    "kind", [ConsumerType.Exclusive, ConsumerType.Shared, ConsumerType.KeyShared]
)


@pytest.fixture(autouse=True)
async def topic(cluster):
    await cluster.create(0, "s")
    await set_policies(cluster, retention_minutes=-1)


async def erase(cluster) -> None:
    await set_policies(cluster, compaction_max_lag_ms=3_600_000)
    await compact(cluster)
    await settle(cluster)
    state = owned(cluster).log.managed.record.compaction
    assert state.erased_below == state.run.horizon


async def received(consumer, messages: int):
    return [await consumer.receive(WAIT_MS) for _ in range(messages)]


async def abort(cluster, key: str) -> None:
    async with cluster.client.create_producer(TOPIC) as producer:
        transaction = cluster.client.transaction()
        await producer.send(b"aborted", partition_key=key, transaction=transaction)
        await transaction.abort()


@KINDS
async def test_an_erased_value_is_not_redelivered(cluster, kind):
    await publish(cluster, "ann=secret bob=1", "ann=")
    async with await cluster.client.subscribe(TOPIC, "s", consumer_type=kind) as consumer:
        await received(consumer, 1)
        await erase(cluster)

    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=kind)

    assert shown(await consumed(consumer, 2)) == "bob=1 ann="
    await eventually(lambda: backlog(cluster), 0)


@pytest.mark.parametrize("kind", [ConsumerType.Shared, ConsumerType.KeyShared])
async def test_an_erased_value_does_not_become_a_dead_letter(cluster, kind):
    await cluster.create(0, "s", topic="dead")
    await publish(cluster, "ann=secret", "bob=1", "ann=")
    consumer = await cluster.client.subscribe(
        TOPIC, "s", consumer_type=kind, dead_letter_policy=DeadLetterPolicy(1, "dead")
    )
    messages = await received(consumer, 3)
    await erase(cluster)

    for message in messages:
        consumer.negative_acknowledge(message, 0)

    await eventually(lambda: backlog(cluster), 0)
    dead = await cluster.client.admin.subscriptions.peek("dead", "s", 9)
    assert sorted(shown(dead).split()) == ["ann=", "bob=1"]


@pytest.mark.parametrize("kind", [ConsumerType.Shared, ConsumerType.KeyShared])
async def test_the_rest_of_a_batch_that_waits_for_a_consumer_is_erased(cluster, kind):
    await publish(cluster, "a=1 b=1 c=1 d=1 ann=secret e=1", "ann=")
    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=kind, receiver_queue_size=1)
    await consumed(consumer, 1)

    await erase(cluster)

    assert shown(await consumed(consumer, 5)) == "b=1 c=1 d=1 e=1 ann="
    await eventually(lambda: backlog(cluster), 0)


async def test_what_was_read_ahead_by_priority_is_erased(cluster):
    await set_policies(cluster, priority_dispatch=True)
    await publish(cluster, *(f"k{n}=1" for n in range(5)), "ann=secret", "ann=", priority=5)
    await cluster.topics.unload(TOPIC)
    for node in cluster.nodes:
        await node.broker.parts.cache.evict_before(1 << 62)
    consumer = await cluster.client.subscribe(
        TOPIC, "s", consumer_type=ConsumerType.Shared, receiver_queue_size=1
    )
    await consumed(consumer, 1)

    await erase(cluster)

    assert shown(await consumed(consumer, 5)) == "k1=1 k2=1 k3=1 k4=1 ann="
    await eventually(lambda: backlog(cluster), 0)


async def test_a_transaction_acknowledges_a_message_that_was_erased_while_in_flight(cluster):
    await publish(cluster, "a=1 b=1", "a=2")
    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=ConsumerType.Shared)
    erased, other, _ = await received(consumer, 3)
    await erase(cluster)
    consumer.negative_acknowledge(other, 0)
    assert shown(await received(consumer, 1)) == "b=1"

    async with cluster.client.transaction() as transaction:
        await consumer.acknowledge(erased, transaction=transaction)

    assert await backlog(cluster) == 2


@KINDS
async def test_an_abort_redelivers_only_the_inputs_that_were_not_erased(cluster, kind):
    await publish(cluster, "a=1 b=1", "a=2")
    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=kind)
    transaction = cluster.client.transaction()
    await consumer.acknowledge_many(await received(consumer, 3), transaction=transaction)
    await erase(cluster)

    await transaction.abort()

    assert shown(await consumed(consumer, 2)) == "b=1 a=2"
    await eventually(lambda: backlog(cluster), 0)


@pytest.mark.parametrize("read_compacted", [False, True])
@pytest.mark.parametrize("updates", [1, 12])
async def test_a_reader_finds_the_end_before_erased_and_aborted_entries(
    cluster, monkeypatch, read_compacted, updates
):
    monkeypatch.setattr("broker.topic.log.chunk_positions.MAX_STEPS", 5)
    await set_policies(cluster, tombstone_retention_ms=0)
    await publish(cluster, "a=1 b=1", *["b=2"] * updates, "b=")
    await abort(cluster, "a")
    await cluster.client.admin.subscriptions.clear_backlog(TOPIC, "s")

    await erase(cluster)

    async with cluster.client.create_reader(TOPIC, read_compacted=read_compacted) as reader:
        assert await reader.has_message_available()
        assert shown(await read(reader, 1)) == "a=1"
        assert not await reader.has_message_available()
    (last,) = await cluster.client.admin.messages.last_ids(TOPIC)
    assert (await cluster.client.admin.messages.get(TOPIC, last)).data == b"1"


async def test_a_failed_deletion_of_the_log_brings_no_erased_value_back(cluster, monkeypatch):
    await publish(cluster, "ann=secret bob=1", "ann=")
    await erase(cluster)

    async def fail(*_):
        raise InvalidArgument("interrupted")

    with monkeypatch.context() as patch, pytest.raises(InvalidArgument):
        patch.setattr(type(owned(cluster).log.managed), "trim", fail)
        await cluster.topics.truncate(TOPIC)

    assert "secret" not in shown(await read_all(cluster, read_compacted=False))
    await cluster.topics.truncate(TOPIC)
    assert owned(cluster).log.managed.record.compaction == NOT_COMPACTED


async def test_the_receipt_of_a_delayed_message_does_not_show_its_erased_value(cluster):
    async with cluster.client.create_producer(TOPIC) as producer:
        await producer.send(b"keeps the schedule", deliver_after=timedelta(days=1))
        delay = timedelta(milliseconds=50)
        receipt = await producer.send(b"secret", partition_key="ann", deliver_after=delay)
    await eventually(lambda: owned(cluster).log.end_ordinal, 1)
    trace = partial(cluster.client.admin.messages.trace, TOPIC, receipt)
    assert (await trace()).message.data == b"secret"

    await publish(cluster, "ann=")
    await erase(cluster)

    with pytest.raises(MessageNotFound, match="compaction has removed it"):
        await trace()
