"""A transaction's acknowledgements take effect with its commit, and an abort redelivers."""

import asyncio

import pytest

from magnetar import Client, ConsumerInterceptor, ConsumerType, InitialPosition, sync
from magnetar.errors import InvalidArgument, TransactionAborted, TransactionConflict
from tests.client.resizing.keyed import WAIT_MS
from tests.client.transactions.conftest import backlog, delivered, fill, received
from tests.support.connection_settings import change_connection_settings

pytestmark = pytest.mark.extended

PAYLOADS = [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("is_sent", [True, False])
@pytest.mark.parametrize("kind", ["single", "cumulative", "partitioned", "several", "broadcast"])
async def test_an_abort_redelivers_and_a_commit_acknowledges(cluster, kind, is_sent):
    client = cluster.client
    await client.admin.topics.create("in", 2 if kind == "partitioned" else 0)
    options = {"interceptors": [ConsumerInterceptor()]} if kind == "several" else {}
    if kind == "broadcast":
        options = {"consumer_type": ConsumerType.Broadcast, "consumer_name": "one"}
    consumer = await client.subscribe(
        ["in", "other"] if kind == "several" else "in", "s", **options
    )
    producer = await client.create_producer("in")
    await (await producer.send_many(PAYLOADS))

    def acknowledge(messages, transaction):
        if kind == "cumulative":
            return consumer.acknowledge_cumulative(messages[-1], transaction=transaction)
        return consumer.acknowledge_many(messages, transaction=transaction)

    async with client.transaction() as transaction:
        result = acknowledge(await received(consumer, 4), transaction)
        if is_sent:
            await result
        await transaction.abort()
    again = await received(consumer, 4)
    assert sorted((one.data, one.redelivery_count) for one in again) == [(x, 1) for x in PAYLOADS]

    async with client.transaction() as transaction:
        acknowledge(again, transaction)
    await client.admin.topics.unload("in")
    await producer.send(b"next")
    assert (await consumer.receive(WAIT_MS)).data == b"next"
    if kind != "broadcast":
        assert await backlog(client) == [b"next"]


async def test_of_two_transactions_only_one_gets_a_message(cluster):
    client = cluster.client
    await fill(client, b"a", b"b")
    consumer, producer = await client.subscribe("in", "s"), await client.create_producer("out")
    first, second = await received(consumer, 2)
    winner, loser, late = (client.transaction() for _ in range(3))
    await consumer.acknowledge(first, transaction=winner)
    producer.send(b"winner", transaction=winner)
    await producer.send(b"loser", transaction=loser)
    with pytest.raises(TransactionConflict):
        await consumer.acknowledge_many([first, second], transaction=loser)
    with pytest.raises(TransactionAborted, match="another transaction"):
        await loser.commit()
    await winner.commit()

    assert (await consumer.receive(WAIT_MS)).data == b"b"
    producer.send(b"late", transaction=late)
    consumer.acknowledge(first.message_id, transaction=late)
    with pytest.raises(TransactionAborted, match="already acknowledged"):
        await late.commit()
    assert (await delivered(client), await backlog(client)) == ([b"winner"], [b"b"])


async def test_a_message_from_before_a_seek_is_a_conflict(cluster):
    await fill(cluster.client, b"a")
    consumer = await cluster.client.subscribe("in", "s")
    message = await consumer.receive(WAIT_MS)
    await consumer.seek(InitialPosition.Earliest)
    with pytest.raises(TransactionConflict, match="seek"):
        await consumer.acknowledge(message, transaction=cluster.client.transaction())
    assert (await consumer.receive(WAIT_MS)).data == b"a"


async def test_a_pending_message_survives_a_reconnect_and_returns_at_the_timeout(cluster):
    client = cluster.client
    await fill(client, b"a")
    consumer = await client.subscribe("in", "s")
    transaction = client.transaction(600)
    await consumer.acknowledge(await consumer.receive(WAIT_MS), transaction=transaction)
    await client.admin.topics.unload("in")
    await (await client.create_producer("in")).send(b"b")
    assert (await consumer.receive(WAIT_MS)).data == b"b"

    await transaction._calls.end(commit=False)  # as the coordinator does at the timeout

    assert (await consumer.receive(WAIT_MS)).data == b"a"
    with pytest.raises(TransactionAborted, match="timed out"):
        await transaction.commit()


@pytest.mark.parametrize("is_relayed", [True, False])
async def test_pull_consumers_take_part_also_through_a_relay(cluster, is_relayed):
    await fill(cluster.client, *PAYLOADS)
    owner = (
        await cluster.client._connections.lookup.owner_of("persistent://public/default/in")
    ).address
    other = next(str(one.address) for one in cluster.nodes if str(one.address) != owner)
    async with Client(f"magnetar://{other}") as client:
        change_connection_settings(client, only_listed=is_relayed)
        puller = await client.create_puller("in", "s", lease_millis=600_000)
        async with client.transaction() as transaction:
            await puller.acknowledge(await puller.pull(4, WAIT_MS), transaction=transaction)
            await transaction.abort()
        again = await puller.pull(4, WAIT_MS)
        async with client.transaction() as transaction:
            await puller.acknowledge(again[:3], transaction=transaction)
            assert await backlog(client) == PAYLOADS

    assert await backlog(cluster.client) == [b"d"]


async def test_a_cancelled_block_aborts(cluster):
    client, acknowledged = cluster.client, asyncio.Event()
    await fill(client, b"a")
    consumer = await client.subscribe("in", "s")

    async def work():
        async with client.transaction(600) as transaction:
            await consumer.acknowledge(await consumer.receive(WAIT_MS), transaction=transaction)
            acknowledged.set()
            await asyncio.Event().wait()

    task = asyncio.create_task(work())
    await acknowledged.wait()
    task.cancel()

    assert (await consumer.receive(WAIT_MS)).redelivery_count == 1
    await asyncio.wait([task])


def test_the_blocking_sdk(url):
    with sync.Client(url) as client:
        consumer, results = client.subscribe("in", "s"), client.subscribe("out", "s")
        producer = client.create_producer("out")
        client.create_producer("in").send_many([b"a", b"b", b"c"]).result()

        def transform(word, transaction):
            messages = [consumer.receive(WAIT_MS) for _ in range(3)]
            for _ in range(2):  # the second could be posted
                producer.send_async(word, transaction=transaction)
            producer.send_many([word], transaction=transaction)
            producer.send(word, transaction=transaction)
            consumer.acknowledge_async(messages[0], transaction=transaction)
            consumer.acknowledge(messages[1], transaction=transaction)
            consumer.acknowledge_many(messages[2:], transaction=transaction)

        with pytest.raises(KeyError), client.transaction() as transaction:
            transform(b"aborted", transaction)
            raise KeyError
        with client.transaction() as transaction:
            transform(b"committed", transaction)
        with pytest.raises(InvalidArgument, match="blocking client"):
            producer.send(b"no", transaction=transaction._transaction)
        producer.send(b"end")

        assert [results.receive(WAIT_MS).data for _ in range(5)] == [b"committed"] * 4 + [b"end"]
        assert not client.admin.subscriptions.peek("in", "s", 10)
