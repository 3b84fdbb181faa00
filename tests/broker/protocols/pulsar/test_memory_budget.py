"""Pulsar's producers, while other connections hold the broker's memory."""

import pytest

from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def test_a_connection_with_a_blocked_producer_is_read_again_once_there_is_room(monkeypatch):
    monkeypatch.setattr("broker.protocols.pulsar.producers.MAX_PAUSE_S", 0.01)
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        batches = node.broker.memory.pulsar
        await sdk.subscribe(TOPIC, "s")
        await sdk.admin.policies.set({"backlog_quota_bytes": 5_000}, topic=TOPIC)
        await client.open_producer(TOPIC)
        await client.open_producer(f"{TOPIC}-other", producer_id=2)
        client.publish(bytes(10_000))
        await client.expect("send_receipt")
        await eventually(lambda: node.broker.registry.get(TOPIC).publishing.congested)
        with batches.holding("public", batches.max_bytes):
            client.publish(bytes(100_000), sequence_id=1)
            await eventually(lambda: batches.taken_bytes > batches.max_bytes)

        client.publish(b"other", producer_id=2)

        assert (await client.expect("send_receipt")).producer_id == 2
        client.writer.transport.abort()
        await eventually(lambda: not batches.taken_bytes)
