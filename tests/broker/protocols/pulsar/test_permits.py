"""The single messages of a split batch reach a consumer only within its permits."""

import asyncio

import pytest

from broker.api.requests import SubscriptionKind
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected

PAYLOAD_BYTES = 1_000
SHARED = SubscriptionKind.SHARED


@pytest.fixture
async def client():
    """A connection to a broker whose subscription has messages 1 to 9 of a batch left."""
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        async with await sdk.subscribe(TOPIC, "s") as consumer:
            producer = await sdk.create_producer(TOPIC)
            await asyncio.gather(*(producer.send(bytes([n]) * PAYLOAD_BYTES) for n in range(10)))
            await consumer.acknowledge(await consumer.receive(30_000))
        yield client


async def exactly(client, count: int) -> list[int]:
    numbers = [(await client.receive())[1][0][0] for _ in range(count)]
    await client.request("get_consumer_stats", "consumer_stats", consumer_id=1)
    assert not client.unread
    return numbers


@pytest.mark.parametrize("kind", [SHARED, SubscriptionKind.KEY_SHARED])
async def test_each_message_takes_a_permit(client, kind):
    await client.subscribe(TOPIC, permits=2, type=kind)
    assert await exactly(client, 2) == [1, 2]

    client.send("flow", consumer_id=1, permits=1)
    assert await exactly(client, 1) == [3]
    client.send("flow", consumer_id=1, permits=100)
    assert await exactly(client, 6) == [4, 5, 6, 7, 8, 9]


async def test_a_redelivery_of_all_repeats_no_unsent_message_and_loses_no_permit(client):
    await client.subscribe(TOPIC, permits=2, type=SHARED)
    await exactly(client, 2)

    client.send("redeliver", consumer_id=1)
    client.send("flow", consumer_id=1, permits=9)

    assert await exactly(client, 9) == [*range(1, 10)]


async def test_a_connection_keeps_limited_bytes_and_frees_those_of_a_closed_consumer(
    client, monkeypatch
):
    monkeypatch.setattr("broker.protocols.pulsar.unsent.MAX_BYTES", 4 * PAYLOAD_BYTES)
    for _ in range(2):
        await client.subscribe(TOPIC, permits=1, type=SHARED)

        assert await exactly(client, 6) == [1, 2, 3, 4, 5, 6]

        await client.request("close_consumer", stream_id=1)
