"""A named producer's new batches are stored whatever their ids, and those it resends only once."""

from contextlib import asynccontextmanager

import pytest

from magnetar import Client
from tests.broker.peers.sites import stored
from tests.broker.protocols.pulsar.raw import connected
from tests.support.cluster import InProcessCluster

TOPIC = "persistent://public/default/rows"
MONDAY = {"publish_time_ms": 1}
TUESDAY = {"publish_time_ms": 2}


@asynccontextmanager
async def broker():
    async with (
        InProcessCluster() as made,
        made.broker("b1", pulsar_port=0) as node,
        Client(f"magnetar://{node.address}") as sdk,
    ):
        yield node, sdk


async def send(node, *rows: tuple[int, bytes], **fields) -> list:
    """Open the producer on a new connection, and return the ids in the receipts."""
    async with connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC, producer_name="export")
        for sequence_id, value in rows:
            client.publish(value, sequence_id, **fields)
        receipts = [(await client.expect("send_receipt")).message_id for _ in rows]
        await client.request("close_producer", stream_id=1)
    return receipts


@pytest.mark.parametrize("how", ["stay", "abandon", "unload"])
@pytest.mark.parametrize(("first", "second", "time"), [(b"d", b"e", MONDAY), (b"a", b"b", TUESDAY)])
async def test_a_new_numbering_is_stored_and_then_deduplicated(how, first, second, time):
    async with broker() as (node, sdk):
        await send(node, (1, b"a"), (2, b"b"), (3, b"c"), **MONDAY)
        [original] = await send(node, (1, first), **time)
        topic = node.broker.registry.get(TOPIC)
        if how != "stay":
            await node.broker.unload(topic) if how == "unload" else topic.abandon()

        assert (await send(node, (1, first), (2, second), **time))[0] == original
        assert await stored(sdk, TOPIC) == [b"a", b"b", b"c", first, second]


@pytest.mark.extended
async def test_an_id_whose_batch_is_forgotten_or_deleted_is_stored():
    async with broker() as (node, sdk):
        await send(node, *((number, b"old") for number in range(1, 1_030)), **MONDAY)
        await send(node, (1, b"forgotten"), **TUESDAY)
        assert (await stored(sdk, TOPIC))[-1] == b"forgotten"

        await sdk.admin.topics.truncate(TOPIC)
        await send(node, (1, b"deleted"), **MONDAY)
        assert await stored(sdk, TOPIC) == [b"deleted"]


async def test_delayed_messages():
    later = {"deliver_at_ms": 1 << 42}
    async with broker() as (node, sdk):
        receipts = await send(node, (1, b"a"), (2, b"b"), **later, **MONDAY)
        assert await send(node, (1, b"a"), (2, b"b"), **later, **MONDAY) == receipts
        for _ in range(2):
            await send(node, (1, b"a"), **later, **TUESDAY)
            node.broker.registry.get(TOPIC).abandon()

        assert await sdk.admin.schedule.count(TOPIC) == 3
