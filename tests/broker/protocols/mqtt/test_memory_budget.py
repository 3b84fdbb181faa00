"""MQTT's publishers, while other connections hold the broker's memory."""

import asyncio

from tests.support.waiting import eventually


async def test_small_messages_go_on_within_the_minimum_credit(cluster):
    requests = cluster.nodes[0].broker.memory.mqtt
    payloads = [b"%1000d" % number for number in range(100)]
    subscriber = await cluster.client()
    await subscriber.subscribe("a")
    publisher = await cluster.client()

    with requests.holding("public", requests.max_bytes):
        assert await publisher.publish("a", *payloads) == 0
        assert await subscriber.payloads(100) == payloads
        assert not requests.has_waiters


async def test_a_large_message_waits_for_room(cluster):
    requests = cluster.nodes[0].broker.memory.mqtt
    publisher = await cluster.client()

    with requests.holding("public", requests.max_bytes):
        publishing = asyncio.ensure_future(publisher.publish("a", b"small", bytes(100_000)))
        await eventually(
            lambda: requests.has_waiters and requests.taken_bytes == requests.max_bytes
        )

    assert await publishing == 0
    await eventually(lambda: not requests.taken_bytes)
