"""A transaction's messages are delivered once if it commits, and otherwise never."""

import asyncio

import pytest

from broker.features.transactions.coordinator import TransactionCoordinator
from broker.protocols.rpc.transaction_service import TransactionService
from magnetar import Client, CompressionType, MessageId, ProducerInterceptor
from magnetar.errors import (
    AlreadyClosed,
    ConnectionFailed,
    InvalidArgument,
    MessageTooLarge,
    NotSupported,
    OperationTimeout,
    TopicTerminated,
    TransactionAborted,
)
from magnetar.schema import JsonSchema
from magnetar.sending.producer import Producer
from tests.client.resizing.keyed import TOPIC, WAIT_MS, Traffic, consumed, running_cluster
from tests.client.transactions.conftest import before_call, delivered

pytestmark = pytest.mark.extended


class Shouting(ProducerInterceptor):
    def before_send(self, topic, message):
        return message


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"batching_enabled": False, "max_pending_bytes": 100},
        {"compression_type": CompressionType.ZSTD, "interceptors": [Shouting()]},
    ],
)
async def test_only_committed_messages_are_delivered_and_in_order(cluster, options):
    client = cluster.client
    producer = await client.create_producer("out", **options)
    kept, dropped = client.transaction(), client.transaction()
    expected = []
    for number in range(3):
        for transaction, word in ((None, b"plain"), (kept, b"kept"), (dropped, b"dropped")):
            payloads = [b"%s %d %d" % (word, number, n) for n in range(5)]
            await producer.ready()
            producer.send(payloads[0], transaction=transaction)
            await producer.send_many(payloads[1:3], transaction=transaction)
            await producer.send_many(payloads[3:], tag="t", transaction=transaction)
            expected += payloads * (transaction is not dropped)
    await kept.commit()
    await dropped.abort()

    assert await delivered(client) == expected
    await kept.commit()
    await dropped.abort()
    with pytest.raises(InvalidArgument, match="is committed"):
        await kept.abort()
    with pytest.raises(TransactionAborted):
        await dropped.commit()
    with pytest.raises(InvalidArgument, match="has ended"):
        producer.send(b"late", transaction=kept)
    with pytest.raises(TransactionAborted):
        producer.send(b"late", transaction=dropped)


async def test_a_block_commits_in_all_topics_or_aborts_if_it_raises(cluster):
    client = cluster.client
    await cluster.create(3, "s")
    spread = await client.create_producer(TOPIC, schema=JsonSchema(int))
    single = await client.create_producer("out")
    with pytest.raises(KeyError):
        async with client.transaction() as transaction:
            await (await spread.send_many([-1] * 9, transaction=transaction))
            await single.send(b"stored", transaction=transaction)
            single.send(b"never sent", transaction=transaction)
            raise KeyError
    async with client.transaction() as transaction:
        await spread.send_many(range(9), transaction=transaction)
        single.send(b"a", transaction=transaction)
    async with client.transaction():
        pass

    consumer = await client.subscribe(TOPIC, "s", schema=JsonSchema(int))
    assert sorted(one.value for one in await consumed(consumer, 9)) == [*range(9)]
    assert await delivered(client) == [b"a"]


async def test_an_open_transaction_holds_back_later_messages_until_its_timeout(cluster):
    client = cluster.client
    producer = await client.create_producer("out")
    reader = await client.create_reader("out", MessageId.earliest)
    transaction = client.transaction(timeout=600)
    await producer.send(b"open", transaction=transaction)
    await producer.send(b"later")
    with pytest.raises(OperationTimeout):
        await reader.read_next(100)

    transaction._time_out()

    assert (await reader.read_next(WAIT_MS)).data == b"later"
    with pytest.raises(TransactionAborted, match="within its 600 s"):
        await transaction.commit()


async def test_a_failed_send_that_nobody_awaited_aborts(cluster):
    client = cluster.client
    good, bad = await client.create_producer("out"), await client.create_producer("ended")
    with pytest.raises(TransactionAborted) as raised:
        async with client.transaction() as transaction:
            await good.send(b"a", transaction=transaction)
            bad.send(b"b", transaction=transaction)
            bad._finish(TopicTerminated("it has ended"))

    assert isinstance(raised.value.__cause__, TopicTerminated)
    assert await delivered(client) == []


async def test_a_commit_waits_for_a_running_send_many_and_fails_with_it(cluster):
    client = cluster.client
    producer = await client.create_producer("out", max_pending_bytes=100)
    payloads = [b"%d" % number for number in range(20)]
    async with client.transaction() as transaction:
        sending = asyncio.create_task(producer.send_many(payloads, transaction=transaction))
        await asyncio.sleep(0)
    assert sending.done()

    transaction = client.transaction()
    with pytest.raises(MessageTooLarge):
        await producer.send_many([b"x", bytes(6 << 20)], tag="t", transaction=transaction)
    with pytest.raises(TransactionAborted, match="too large"):
        await transaction.commit()
    assert await delivered(client) == payloads


async def test_what_a_transaction_cannot_have_is_refused_and_changes_nothing(cluster):
    client = cluster.client
    producer = await client.create_producer("out")
    numbering = await client.create_producer("out", "named", initial_sequence_id=-1)
    async with client.transaction() as transaction, Client(cluster.url) as other:
        for options in ({"sequence_id": 5}, {"deliver_after": 1}, {"deliver_at": 1}):
            with pytest.raises(InvalidArgument, match="a transaction cannot have"):
                producer.send(b"no", transaction=transaction, **options)
        with pytest.raises(InvalidArgument, match="chooses sequence ids"):
            numbering.send(b"no", transaction=transaction)
        for wrong in (other.transaction(), "text"):
            with pytest.raises(InvalidArgument, match="invalid transaction"):
                producer.send(b"no", transaction=wrong)
        producer.send(b"yes", transaction=transaction)
    for timeout in (0, -1, float("nan"), 1e12, "1"):
        with pytest.raises(InvalidArgument, match="timeout"):
            client.transaction(timeout)
    with pytest.raises(TransactionAborted, match="max_timeout_ms"):
        async with client.transaction(timeout=3_600) as transaction:
            producer.send(b"no", transaction=transaction)

    assert await delivered(client) == [b"yes"]


@pytest.mark.parametrize("deduplication", [True, False])
async def test_a_batch_whose_receipt_is_lost_is_never_delivered_twice(
    cluster, monkeypatch, deduplication
):
    client = cluster.client
    await client.admin.topics.create("out")
    await client.admin.policies.set({"deduplication": deduplication}, topic="out")
    await client.admin.topics.unload("out")
    producer = await client.create_producer("out")

    def lose(_self, _receipt, _error):
        monkeypatch.undo()
        raise ConnectionFailed("cut")

    monkeypatch.setattr(Producer, "_on_receipt", lose)
    transaction = client.transaction()
    producer.send(b"a", transaction=transaction)
    if deduplication:
        await transaction.commit()
    else:
        with pytest.raises(TransactionAborted, match="deduplication"):
            await transaction.commit()

    await producer.send(b"b")
    assert await delivered(client) == [b"a", b"b"][not deduplication :]


async def test_a_batch_that_would_count_as_a_duplicate_aborts(cluster):
    producer = await cluster.client.create_producer("out")
    producer._core._stored_before = 0  # as after a reconnect, if its name was used meanwhile
    with pytest.raises(TransactionAborted, match="another producer"):
        async with cluster.client.transaction() as transaction:
            producer.send(b"a", transaction=transaction)


@pytest.mark.parametrize("sizes", [(1, 4), (4, 2)])
async def test_a_resize_moves_pending_messages_within_their_transaction(
    cluster, monkeypatch, sizes
):
    client = cluster.client
    await cluster.create(sizes[0], "s")
    traffic, aborted = await cluster.traffic(), client.transaction()
    partitions, resized = traffic.producer._partitions, asyncio.Event()
    async with client.transaction() as transaction:
        traffic.queue(2, transaction=transaction)
        await traffic.producer.flush()
        for method in ("BeginTransaction", "AddToTransaction"):
            before_call(monkeypatch, method, lambda _call: resized.wait())
        Traffic(traffic.producer).queue(50, transaction=aborted)
        traffic.queue(100, transaction=transaction)
        await cluster.resize(sizes[1])
        while not partitions.moves:
            await partitions.progress.wait()
        resized.set()
    await aborted.abort()
    await traffic.send(50)

    assert {one.result().partition for one in traffic.tickets[2:102]} == {*range(sizes[1])}
    traffic.check(await consumed(await client.subscribe(TOPIC, "s"), 152))


async def test_a_commit_whose_responses_are_lost_says_so_and_can_be_repeated(cluster, monkeypatch):
    async def lose(call):
        await call()
        raise ConnectionFailed("cut")

    async with Client(cluster.url) as client:
        transaction = client.transaction()
        await (await client.create_producer("out")).send(b"a", transaction=transaction)
        before_call(monkeypatch, "EndTransaction", lose)
        attempts_for = client._connections.retries.attempts_for
        monkeypatch.setattr(client._connections.retries, "attempts_for", lambda: attempts_for(0.3))
        with pytest.raises(OperationTimeout, match="may or may not be committed"):
            await transaction.commit()
        with pytest.raises(InvalidArgument, match="may be committed"):
            await transaction.abort()

        monkeypatch.undo()
        await transaction.commit()
        assert await delivered(client) == [b"a"]


async def test_a_commit_outlives_the_broker_that_began_the_transaction(cluster):
    async with cluster.machine.broker("leaving") as node:
        client = Client(cluster.url.replace("//", f"//{node.address},"))
        producer, transaction = await client.create_producer("out"), client.transaction()
        await producer.send(b"a", transaction=transaction)
    async with client:
        producer.send(b"b", transaction=transaction)
        await transaction.commit()
        assert await delivered(client) == [b"a", b"b"]


async def test_closing_the_client_aborts(cluster):
    async with Client(cluster.url) as client:
        producer = await client.create_producer("out")
        stored, unsent = client.transaction(600), client.transaction(600)
        await producer.send(b"a", transaction=stored)
        producer.send(b"b", transaction=unsent)

    assert await delivered(cluster.client) == []
    with pytest.raises(TransactionAborted):
        await stored.commit()
    with pytest.raises(AlreadyClosed):
        client.transaction()


async def test_a_broker_without_transactions_gets_none_of_their_messages(monkeypatch):
    monkeypatch.setattr(TransactionService, "handlers", lambda _self: {})
    async with running_cluster(1) as cluster:
        producer = await cluster.client.create_producer("out")
        with pytest.raises(NotSupported, match="older release"):
            async with cluster.client.transaction() as transaction:
                ticket = producer.send(b"a", transaction=transaction)
                producer.send(b"plain")

        await producer.flush()
        assert isinstance(ticket.error, NotSupported)
        assert await delivered(cluster.client) == [b"plain"]


@pytest.mark.parametrize("adds_at_once", [True, False], ids=["added", "not added"])
async def test_the_first_topics_need_a_call_only_if_the_coordinator_has_not_added_them(
    cluster, monkeypatch, adds_at_once
):
    begin, adds = TransactionCoordinator.begin, []
    if not adds_at_once:
        monkeypatch.setattr(TransactionCoordinator, "begin", lambda *given: begin(*given[:3]))

    async def count(call):
        adds.append(call)

    before_call(monkeypatch, "AddToTransaction", count)
    producer = await cluster.client.create_producer("out")
    async with cluster.client.transaction() as transaction:
        producer.send(b"a", transaction=transaction)

    assert len(adds) == (not adds_at_once)
    assert await delivered(cluster.client) == [b"a"]
