"""Guards the cost of deliveries and acknowledgements by counting Python calls, without a clock."""

from collections import Counter, defaultdict

import pytest

from tests.broker.call_counts import calls_per_message, total
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected

EXCLUSIVE, SHARED, KEY_SHARED = 0, 1, 3


def of_delivery(calls: Counter[str]) -> float:
    of_publishing = total(calls, "broker/topic/publishing/", "broker/protocols/pulsar/producers")
    return total(calls, "broker/", "client/magnetar/entry/") - of_publishing


@pytest.mark.parametrize(
    ("kind", "subscriptions", "consumers", "messages", "max_calls"),
    [
        pytest.param(EXCLUSIVE, 10, 1, 40, 10, id="fan-out"),
        pytest.param(EXCLUSIVE, 10, 1, 1, 170, id="fan-out of lone messages"),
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

    assert max_calls / 2 < of_delivery(calls) / messages / subscriptions < max_calls


async def test_single_messages_on_several_topics_with_unawaited_acknowledgements(monkeypatch):
    """The shape of the benchmark `100-topics`, whose clients acknowledge a few messages at once."""
    monkeypatch.setattr("broker.topic.subscriptions.write_timer.COLLECT_S", 1e12)
    topics, subscriptions, messages, max_calls = 3, 3, 4, 55
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        for number in range(topics * subscriptions):
            topic = f"{TOPIC}{number % topics}"
            await client.subscribe(topic, subscription=f"s{number}", consumer_id=number)
        for number in range(topics):
            await client.open_producer(f"{TOPIC}{number}", producer_id=number)

        async def pass_through() -> None:
            received = defaultdict(list)
            for _ in range(messages):
                for number in range(topics):
                    client.publish(bytes(100), producer_id=number)
                for _ in range(topics * subscriptions):
                    _, delivery, _ = await client.next("deliver")
                    received[delivery.consumer_id].append(delivery.message_id)
            client.unread.clear()
            for number, message_ids in received.items():
                client.send("ack", consumer_id=number, message_ids=message_ids)

        calls = await calls_per_message([pass_through])

    deliveries = topics * subscriptions * messages
    assert total(calls, "broker/topic/dispatch/dispatcher.py:dispatch") == 0
    assert max_calls / 2 < of_delivery(calls) / deliveries < max_calls
