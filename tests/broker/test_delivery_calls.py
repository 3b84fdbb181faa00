"""Guards the cost of deliveries and acknowledgements by counting Python calls, without a clock."""

from __future__ import annotations

from collections import defaultdict

import pytest

from tests.broker.call_counts import calls_per_message, total
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected

EXCLUSIVE, SHARED, KEY_SHARED = 0, 1, 3


@pytest.mark.parametrize(
    ("kind", "subscriptions", "consumers", "messages", "max_calls"),
    [
        pytest.param(EXCLUSIVE, 10, 1, 40, 13, id="fan-out"),
        pytest.param(EXCLUSIVE, 10, 1, 1, 235, id="fan-out of lone messages"),
        pytest.param(SHARED, 1, 4, 40, 50, id="work queue"),
        pytest.param(KEY_SHARED, 1, 4, 40, 67, id="Key_Shared"),
    ],
)
async def test_pulsars_consumers(kind, subscriptions, consumers, messages, max_calls):
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        for number in range(subscriptions * consumers):
            name = f"s{number % subscriptions}"
            await client.subscribe(TOPIC, subscription=name, consumer_id=number, type=kind)

        async def pass_through() -> None:
            for number in range(messages):  # few enough bytes to arrive in one read
                client.publish(bytes(100), partition_key=b"%d" % number)
            received = defaultdict(list)
            for _ in range(messages * subscriptions):
                _, delivery, _ = await client.next("deliver")
                received[delivery.consumer_id].append(delivery.message_id)
            for number, message_ids in received.items():
                await client.request(
                    "ack", "ack_result", consumer_id=number, message_ids=message_ids
                )

        calls = await calls_per_message([pass_through])

    of_publishing = total(calls, "broker/topic/publishing/", "broker/protocols/pulsar/producers")
    of_broker = total(calls, "broker/", "client/magnetar/entry/") - of_publishing
    assert max_calls / 2 < of_broker / messages / subscriptions < max_calls
