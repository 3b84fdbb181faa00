"""The inputs of an aborted transaction come before the messages that were prefetched."""

import pytest

from magnetar import ConsumerType
from magnetar.errors import TransactionAborted, TransactionConflict
from tests.client.resizing.keyed import WAIT_MS
from tests.client.transactions.conftest import backlog, fill, received
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

PAYLOADS = [b"a", b"b", b"c", b"d", b"e", b"f"]


def data_of(messages):
    return [one.data for one in messages]


@pytest.mark.parametrize("is_sent", [True, False])
@pytest.mark.parametrize("kind", [ConsumerType.Exclusive, ConsumerType.Failover])
async def test_aborted_inputs_come_first_and_a_later_message_then_covers_them(
    cluster, kind, is_sent
):
    client = cluster.client
    await fill(client, *PAYLOADS)
    consumer = await client.subscribe("in", "s", consumer_type=kind)
    async with client.transaction() as transaction:
        last = (await received(consumer, 2))[-1]
        result = consumer.acknowledge_cumulative(last, transaction=transaction)
        if is_sent:
            await result
        await transaction.abort()

    again = await received(consumer, 5)
    async with client.transaction() as transaction:
        consumer.acknowledge_cumulative(again[-1], transaction=transaction)

    assert data_of(again) == PAYLOADS[:5]
    assert [one.redelivery_count for one in again] == [1, 1, 0, 0, 0]
    assert await backlog(client) == [b"f"]


@pytest.mark.parametrize("moves", [True, False])
async def test_a_message_from_before_a_timeout_cannot_cover_its_inputs(cluster, moves):
    client = cluster.client
    await fill(client, *PAYLOADS)
    consumer = await client.subscribe("in", "s")
    _, b, _, d = await received(consumer, 4)
    await consumer.acknowledge_cumulative(b, transaction=(first := client.transaction()))
    await first._calls.end(commit=False)  # as the coordinator does at the timeout
    if moves:
        await client.admin.topics.unload("in")

    for _ in range(2):  # also if the application tries again without receiving
        with pytest.raises(TransactionAborted, match="overtaken"):
            async with client.transaction() as transaction:
                consumer.acknowledge_cumulative(d, transaction=transaction)

    again = await received(consumer, 6)
    await consumer.acknowledge_cumulative(again[-1])
    assert (data_of(again), await backlog(client)) == (PAYLOADS, [])


async def test_without_a_transaction_such_a_message_leaves_them_out(cluster):
    client = cluster.client
    await fill(client, *PAYLOADS)
    consumer = await client.subscribe("in", "s")
    a, _, c = await received(consumer, 3)
    await consumer.acknowledge(a, transaction=(transaction := client.transaction()))
    await transaction.abort()

    await consumer.acknowledge_cumulative(c)

    assert await backlog(client) == [b"a", b"d", b"e", b"f"]
    again = await consumer.receive(WAIT_MS)
    await consumer.acknowledge_cumulative(again, transaction=(transaction := client.transaction()))
    await transaction.abort()
    assert data_of([again, *await received(consumer, 4)]) == [b"a", b"a", b"d", b"e", b"f"]


@pytest.mark.parametrize("how", ["unsent", "sent", "timeout"])
@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Exclusive])
async def test_a_key_stays_in_order_in_a_partitioned_topic(cluster, kind, how):
    client = cluster.client
    await client.admin.topics.create("in", 2)
    consumer = await client.subscribe("in", "s", consumer_type=kind, hold_failed_keys=True)
    producer = await client.create_producer("in")
    for result in [producer.send(one, partition_key="k") for one in PAYLOADS[:3]]:
        await result
    first = await consumer.receive(WAIT_MS)
    result = consumer.acknowledge(first, transaction=(transaction := client.transaction()))
    (member,) = transaction._members
    link = member._consumer
    if how != "unsent":
        await result
    if how == "timeout":
        await eventually(lambda: link.ready_messages == 2)
        await transaction._calls.end(commit=False)
        await link.last_message_id()
    else:
        await transaction.abort()

    for wanted in PAYLOADS[:3]:
        message = await consumer.receive(WAIT_MS)
        assert message.data == wanted
        await consumer.acknowledge(message)


async def test_a_message_that_followed_the_redelivery_still_covers_it_after_a_move(cluster):
    client = cluster.client
    await fill(client, *PAYLOADS)
    consumer, transaction = await client.subscribe("in", "s"), client.transaction()
    await consumer.acknowledge(await consumer.receive(WAIT_MS), transaction=transaction)
    await transaction.abort()
    again = await received(consumer, 5)
    await client.admin.topics.unload("in")
    await consumer.last_message_id()

    async with client.transaction() as transaction:
        consumer.acknowledge_cumulative(again[-1], transaction=transaction)

    assert await backlog(client) == [b"f"]


@pytest.mark.parametrize("how", ["cumulative", "many", "pull"])
async def test_an_acknowledgement_that_comes_after_the_timeout_redelivers_too(cluster, how):
    client, transaction = cluster.client, cluster.client.transaction()
    await fill(client, *PAYLOADS)
    subscribe = client.create_puller if how == "pull" else client.subscribe
    consumer = await subscribe("in", "s", consumer_type=ConsumerType.Exclusive)

    def receive(count):
        return consumer.pull(count, WAIT_MS) if how == "pull" else received(consumer, count)

    batch = await receive(2)
    transaction._time_out()
    with pytest.raises(TransactionAborted):
        if how == "many":
            consumer.acknowledge_many(batch, transaction=transaction)
        else:
            await consumer.acknowledge_cumulative(batch[-1], transaction=transaction)

    assert data_of(await receive(3)) == PAYLOADS[:3]


async def test_a_puller_gets_all_that_an_unsent_cumulative_acknowledgement_covers(cluster):
    client = cluster.client
    await fill(client, *PAYLOADS)
    puller = await client.create_puller(
        "in", "s", consumer_type=ConsumerType.Exclusive, lease_millis=600_000
    )
    batch = await puller.pull(3, WAIT_MS)
    other, transaction = client.transaction(), client.transaction()
    await puller.acknowledge(batch[0], transaction=other)
    with pytest.raises(TransactionConflict):
        await puller.acknowledge_cumulative(batch[-1], transaction=transaction)
    await transaction.abort()
    await other.abort()

    assert data_of(await puller.pull(4, WAIT_MS)) == PAYLOADS[:4]
