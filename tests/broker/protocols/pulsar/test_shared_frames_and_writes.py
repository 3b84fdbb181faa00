"""Frames that subscriptions share, and acknowledgements that share a write."""

import pytest

from broker.api.requests import SubscriptionKind
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import RawClient, connected


async def publish(client: RawClient, values: list[bytes]) -> None:
    for value in values:
        client.publish(value)
    for _ in values:
        await client.expect("send_receipt")


async def test_each_subscription_gets_its_own_id_and_epoch_across_ledgers():
    values = [bytes([number]) * (3_000 if number % 2 else 3) for number in range(20)]
    epochs = {1: 0, 2: 7, 300: 0, 1 << 40: 1 << 40}
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await sdk.admin.policies.set({"max_ledger_entries": 7}, namespace="public/default")
        await client.open_producer(TOPIC)
        for one, epoch in epochs.items():
            await client.subscribe(
                TOPIC, consumer_id=one, subscription=f"s{one}", consumer_epoch=epoch
            )

        await publish(client, values)

        found = [await client.receive() for _ in range(len(values) * len(epochs))]
        assert len({command.message_id.ledger_id for command, _ in found}) > 1
        for one, epoch in epochs.items():
            own = [(x.consumer_epoch, value) for x, (value,) in found if x.consumer_id == one]
            assert own == [(epoch, value) for value in values]


@pytest.mark.parametrize(("step", "backlog"), [("nothing", 5), ("seek", 10)])
async def test_an_unload_keeps_acknowledgements_without_a_receipt_unless_a_seek_follows_them(
    step, backlog, monkeypatch
):
    monkeypatch.setattr("broker.topic.subscriptions.write_timer.INTERVAL_S", 1e12)
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.subscribe(TOPIC, type=SubscriptionKind.SHARED)
        await client.open_producer(TOPIC)
        await publish(client, [b"m"] * 10)
        ids = [(await client.receive())[0].message_id for _ in range(10)]
        client.send("ack", consumer_id=1, message_ids=ids[::2])
        await client.request("get_consumer_stats", "consumer_stats", consumer_id=1)

        if step == "seek":
            await client.request("seek", consumer_id=1, message_id=ids[0])
        await sdk.admin.topics.unload(TOPIC)

        assert (await sdk.admin.subscriptions.stats(TOPIC, "s")).backlog_messages == backlog
