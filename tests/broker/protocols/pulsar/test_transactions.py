"""Transactions of Pulsar's clients. The Python client has none, so these use the raw client."""

from contextlib import asynccontextmanager

import pytest

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.features.transactions.api import PULSAR_ASSIGNMENT
from broker.protocols.pulsar.errors import PulsarCode
from tests.broker.access.conftest import made
from tests.broker.access.guarded import ORDERS, access, bearer, get, prepare
from tests.broker.features.transactions.conftest import RELOADS
from tests.broker.protocols.pulsar.connecting import TOPIC, broker, refusal, token
from tests.broker.protocols.pulsar.raw import Refused, connected
from tests.broker.protocols.pulsar.transacting import Transaction, send
from tests.client.entry.pulsar_batches import batch, framed, single
from tests.support.cluster import InProcessCluster

__all__ = ["made"]

METADATA = "/admin/v3/transactions/transactionMetadata"


async def values_until_now(client) -> list[bytes]:
    """Return what the consumer gets before a message that is sent now."""
    await send(client, single(b"end", sequence_id=1_000))
    values = []
    while (received := (await client.receive())[1]) != [b"end"]:
        values += received
    return values


async def backlog(sdk) -> int:
    return (await sdk.admin.subscriptions.stats(TOPIC, "s")).backlog_messages


@asynccontextmanager
async def session(**subscription):
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.subscribe(TOPIC, **subscription)
        await client.open_producer(TOPIC, producer_name="p")
        yield client, node, sdk


async def test_a_client_finds_its_coordinators_without_creating_anything():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        found = await client.request("get_partitions", "partitions", topic=PULSAR_ASSIGNMENT)
        last = f"{PULSAR_ASSIGNMENT}-partition-{found.partitions - 1}"
        url = (await client.request("lookup", "lookup_result", topic=last)).url
        await client.request("connect_coordinator", "coordinator_connected", coordinator=15)
        _, over_http = await get(node, f"/lookup/v2/topic/{last.replace('://', '/')}")

        assert (found.partitions, url) == (16, f"pulsar://{node.pulsar_address}")
        assert f'"brokerUrl":"{url}"' in over_http
        codes = [
            await refusal(client.request("connect_coordinator", coordinator=16)),
            await refusal(Transaction.begin(client, timeout_ms=0)),
            await refusal(Transaction.begin(client, timeout_ms=(1 << 64) - 1)),
        ]
        assert set(codes) == {PulsarCode.NOT_ALLOWED}
        assert [*await sdk.admin.tenants.list()] == ["public"]


async def test_consumers_get_the_unchanged_bytes_of_committed_batches_and_chunks():
    async with session() as (client, _, _):
        kept, dropped = [await Transaction.begin(client, TOPIC) for _ in range(2)]
        chunks = {"chunks": 2, "chunked_message_id": b"id", "sequence_id": 2}
        messages = [
            batch([(b"a", {}), (b"b", {})], compression=1, highest_sequence_id=1, **kept.id),
            *(single(b"chunk", chunk_index=index, **chunks) for index in range(2)),
        ]
        for message in messages:
            await send(client, message, **kept.id)
        await dropped.send(b"dropped", 3)

        await dropped.abort()
        assert not client.unread
        await kept.commit()

        for message in messages:
            assert (await client.next("deliver"))[2] == framed(*message)
        assert await values_until_now(client) == []


async def test_a_transaction_that_has_timed_out_refuses_every_request():
    async with session() as (client, _, _):
        late = await Transaction.begin(client, timeout_ms=1)
        with pytest.raises(Refused):
            for _ in range(10_000):
                await late.add(TOPIC)
        await send(client, single(b"a"))
        delivery, _ = await client.receive()

        for work in (late.add_subscription(), late.acknowledge(delivery), late.commit()):
            assert await refusal(work) is PulsarCode.INVALID_TRANSACTION_STATUS
        message = batch([(b"b", {}), (b"c", {})], sequence_id=1, highest_sequence_id=2)
        client.send(
            "send", framed(*message), producer_id=1, sequence_id=1, highest_sequence_id=2, **late.id
        )
        _, error, _ = await client.next("send_error")
        assert (error.code, error.sequence_id) == (PulsarCode.NOT_ALLOWED, 2)
        await late.abort()


async def test_only_a_new_connection_learns_the_outcome_again():
    async with session() as (client, node, _), connected(node.pulsar_address) as second:
        transaction = await Transaction.begin(client, TOPIC)
        assert await refusal(transaction.end(7)) is PulsarCode.NOT_ALLOWED
        await transaction.commit()

        assert await refusal(transaction.commit()) is PulsarCode.TRANSACTION_NOT_FOUND
        transaction.client = second
        assert await refusal(transaction.abort()) is PulsarCode.INVALID_TRANSACTION_STATUS
        await transaction.commit()
        for low in (0, 77, (1 << 64) - 1):
            unknown = Transaction(client, {"transaction_low": low})
            assert await refusal(unknown.commit()) is PulsarCode.TRANSACTION_NOT_FOUND


@pytest.mark.parametrize("version", ["Pulsar-Java-v4", "Pulsar Go 0.20"])
async def test_a_delayed_message_is_refused(version):
    async with (
        broker() as (node, sdk),
        connected(node.pulsar_address, client_version=version) as client,
    ):
        await client.open_producer(TOPIC)
        transaction = await Transaction.begin(client, TOPIC)

        with pytest.raises(Refused, match="cannot have delayed messages"):
            message = framed(*single(b"x", deliver_at_ms=1 << 41))
            client.send("send", message, producer_id=1, **transaction.id)
            await client.expect("close_producer")
            await client.open_producer(TOPIC)

        await client.open_producer(TOPIC)
        assert not await sdk.admin.schedule.count(TOPIC)


@RELOADS
async def test_a_batch_is_a_duplicate_only_of_one_in_the_same_transaction(how):
    async with session() as (client, node, _):
        aborted, kept = [await Transaction.begin(client, TOPIC) for _ in range(2)]
        await send(client, single(b"plain", sequence_id=0))
        for sequence_id in (1, 2):
            await aborted.send(b"aborted", sequence_id)
        original = await kept.send(b"once", 3)
        await aborted.abort()
        topic = node.broker.registry.get(TOPIC)
        if how in ("checkpoint", "snapshot"):
            await (topic.write_checkpoint() if how == "checkpoint" else topic.state.compact())
        await node.broker.unload(topic) if how == "unload" else topic.abandon()

        async with connected(node.pulsar_address) as kept.client:
            await kept.client.open_producer(TOPIC, producer_name="p")
            await kept.client.subscribe(TOPIC)
            await send(kept.client, single(b"plain", sequence_id=0))
            await kept.send(b"as plain", 0)
            await kept.send(b"as aborted", 1)
            await send(kept.client, single(b"plain as aborted", sequence_id=2))
            assert await kept.send(b"once", 3) == original
            await kept.commit()

            expected = [b"plain", b"once", b"as plain", b"as aborted", b"plain as aborted"]
            assert await values_until_now(kept.client) == expected


@pytest.mark.parametrize("kind", [0, 1])
async def test_messages_of_a_batch_are_acknowledged_by_different_transactions(kind):
    async with session(type=kind) as (client, _, sdk):
        await send(client, batch([(b"a", {}), (b"b", {}), (b"c", {})]))
        delivery, _ = await client.receive()
        kept, dropped = [await Transaction.begin(client) for _ in range(2)]
        for transaction, pending in ((kept, 0b110), (dropped, 0b101)):
            await transaction.add_subscription()
            await transaction.acknowledge(delivery, pending)

        assert await refusal(dropped.acknowledge(delivery)) is PulsarCode.TRANSACTION_CONFLICT
        assert await backlog(sdk) == 3
        await kept.commit()
        await dropped.abort()

        again, values = await client.receive()
        assert (values, again.pending) == ([b"b"], []) if kind else again.pending == [0b010]
        assert await backlog(sdk) == 2


async def test_cumulative_acknowledgements():
    async with session() as (client, _, sdk):
        await send(client, single(b"a"))
        await send(client, batch([(b"b", {}), (b"c", {})], sequence_id=1))
        _, (delivery, _) = await client.receive(), await client.receive()

        for pending, left in ((0b10, 1), (0, 0)):
            transaction = await Transaction.begin(client, TOPIC)
            await transaction.acknowledge(delivery, pending, type=1)
            await transaction.commit()
            assert await backlog(sdk) == left


@pytest.mark.parametrize("is_in_transaction", [False, True])
@pytest.mark.parametrize("later", [0b0100, 0b1000])
async def test_a_cumulative_acknowledgement_ends_at_the_first_pending_message(
    later, is_in_transaction
):
    async with session() as (client, _, sdk):
        await send(client, batch([(b"a", {})] * 4))
        delivery, _ = await client.receive()
        found = delivery.message_id
        entry = {"ledger_id": found.ledger_id, "entry_id": found.entry_id}
        await client.acknowledge(entry | {"pending": [0b1111 & ~later]})

        if is_in_transaction:
            transaction = await Transaction.begin(client, TOPIC)
            await transaction.acknowledge(delivery, 0b1110 & ~later, type=1)
            await transaction.commit()
        else:
            await client.acknowledge(entry | {"pending": [0b1110 & ~later]}, type=1)

        assert await backlog(sdk) == 2


@pytest.mark.parametrize(
    ("subscription", "fields"),
    [({}, {"encryption_keys": [b"key"]}), ({"read_compacted": True}, {}), ({"durable": False}, {})],
)
async def test_an_acknowledgement_that_a_commit_would_not_apply_is_refused(subscription, fields):
    async with session(**subscription) as (client, _, _):
        await send(client, batch([(b"a", {}), (b"b", {})], **fields))
        _, delivery, _ = await client.next("deliver")
        transaction = await Transaction.begin(client, TOPIC)

        assert await refusal(transaction.acknowledge(delivery, 0b10)) is PulsarCode.NOT_ALLOWED


async def test_a_transaction_outlives_the_broker_of_its_topic_and_its_coordinator():
    async with InProcessCluster() as running:
        async with (
            running.broker("b1", pulsar_port=0) as old,
            connected(old.pulsar_address) as client,
        ):
            await client.subscribe(TOPIC, type=1)
            await client.open_producer(TOPIC)
            await send(client, single(b"input"))
            transaction = await Transaction.begin(client, TOPIC)
            await transaction.add_subscription()
            await transaction.acknowledge((await client.receive())[0])
            await transaction.send(b"before")
        number = transaction.id["transaction_low"]

        async with (
            running.broker("b2", pulsar_port=0) as one,
            running.broker("b3", pulsar_port=0) as other,
        ):
            descriptions = {await get(node, f"{METADATA}/3/{number}") for node in (one, other)}
            coordinator = f"persistent://pulsar/system/{TRANSACTION_TOPICS[number % 16]}"
            remote = other if one.broker.registry.get(coordinator) else one
            async with connected(remote.pulsar_address) as transaction.client:
                await transaction.add_subscription(name="other")
                found = await transaction.client.request("lookup", "lookup_result", topic=TOPIC)
                owner = one if found.url.endswith(str(one.pulsar_address)) else other
                async with connected(owner.pulsar_address) as client:
                    await client.subscribe(TOPIC, type=1)
                    await client.open_producer(TOPIC)
                    await send(client, single(b"after"), **transaction.id)
                    assert '"other":{}' in (await get(remote, f"{METADATA}/3/{number}"))[1]
                    await transaction.commit()

                    assert await values_until_now(client) == [b"before", b"after"]
            [(status, text)] = descriptions
            assert (status, (await get(remote, f"{METADATA}/3/{number}"))[0]) == (200, 404)
            assert '"status":"OPEN"' in text
            assert text.endswith(
                f'"producedPartitions":{{"{TOPIC}":{{}}}},"ackedPartitions":{{"{TOPIC}":{{"s":{{}}}}}}}}'
            )


async def test_a_stopping_broker_tells_the_client_to_find_its_coordinator_again():
    async with session() as (client, node, _):
        transaction = await Transaction.begin(client, TOPIC)
        node.broker.parts.membership.stopping = True

        assert await refusal(transaction.commit()) is PulsarCode.COORDINATOR_NOT_FOUND
        node.broker.parts.membership.stopping = False
        await transaction.commit()


async def test_any_role_begins_a_transaction_but_needs_permissions_for_its_topics(made):
    async with made.broker("b1", access=access(), pulsar_port=0) as node:
        await prepare(node)
        async with (
            connected(node.pulsar_address, **token("app")) as app,
            connected(node.pulsar_address, **token("stranger")) as stranger,
        ):
            await app.open_producer(ORDERS)
            await stranger.request(
                "lookup", "lookup_result", topic=f"{PULSAR_ASSIGNMENT}-partition-0"
            )
            own, foreign = await Transaction.begin(app, ORDERS), await Transaction.begin(stranger)
            path = f"{METADATA}/3/{own.id['transaction_low']}"

            assert await refusal(foreign.add(ORDERS)) is PulsarCode.AUTHORIZATION
            assert await refusal(foreign.add_subscription(ORDERS)) is PulsarCode.AUTHORIZATION
            assert (
                await refusal(Transaction(stranger, own.id).abort())
                is PulsarCode.TRANSACTION_NOT_FOUND
            )
            hidden = f"persistent://pulsar/system/{TRANSACTION_TOPICS[0]}"
            assert await refusal(stranger.open_producer(hidden)) is PulsarCode.AUTHORIZATION
            assert [(await get(node, path, bearer(x)))[0] for x in ("app", "root")] == [403, 200]
            await own.send(b"x")
            await own.commit()


@pytest.mark.parametrize("moves", [True, False])
async def test_a_cumulative_acknowledgement_does_not_cover_the_inputs_of_an_abort(moves):
    async with session() as (client, _, sdk):
        for number, value in enumerate((b"a", b"b")):
            await send(client, single(value, sequence_id=number))
        a, b = [(await client.receive())[0] for _ in range(2)]
        first, second, third = [await Transaction.begin(client) for _ in range(3)]
        for one in (first, second, third):
            await one.add_subscription()
        await first.acknowledge(a, type=1)
        await first.abort()
        assert (await client.receive())[1] == [b"a"]

        if moves:
            await sdk.admin.topics.unload(TOPIC)
            await client.expect("close_consumer")
            await client.subscribe(TOPIC)
            assert [(await client.receive())[1] for _ in range(2)] == [[b"a"], [b"b"]]
            assert await refusal(second.acknowledge(b, type=1)) == PulsarCode.TRANSACTION_CONFLICT
            assert [(await client.receive())[1] for _ in range(2)] == [[b"a"], [b"b"]]
        await third.acknowledge(b, type=1)
        await third.commit()

        assert await backlog(sdk) == (0 if moves else 1)
