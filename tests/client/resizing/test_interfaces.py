"""Resizing through the blocking SDK, HTTP and the doctor."""

import asyncio

import aiohttp
import pytest

import magnetar.sync
from tests.broker.protocols.http.rest.world import Rest
from tests.client.resizing.keyed import TOPIC, WAIT_MS, Traffic, available
from tests.support.waiting import eventually

MESSAGING = "/messaging/v1/persistent/public/default/orders"


@pytest.mark.extended
async def test_the_blocking_sdk(cluster):
    await cluster.create(2, "s")

    def run():
        with magnetar.sync.Client(cluster.url) as client:
            consumer, received = client.subscribe(TOPIC, "s"), []
            traffic = Traffic(client.create_producer(TOPIC))
            for size in (5, 1, 3):
                traffic.queue()
                assert client.admin.topics.resize(TOPIC, size).partitions == size
            for _ in traffic.tickets:
                received.append(consumer.receive(WAIT_MS))
                consumer.acknowledge_cumulative(received[-1])
            traffic.check(received)

    await asyncio.to_thread(run)


@pytest.mark.extended
async def test_keys_that_are_published_and_received_over_http_stay_in_order(cluster):
    await cluster.create(4, "s")
    async with aiohttp.ClientSession() as http:
        rest, received = Rest(cluster.nodes[0], http), []
        for first, size in ((0, 1), (40, 6), (80, 2)):
            messages = [{"payload": str(n), "key": f"k{n % 7}"} for n in range(first, first + 40)]
            assert (await rest("POST", f"{MESSAGING}/publish", {"messages": messages}))[0] == 200
            assert (await rest("POST", "persistent/public/default/orders/resize", size))[0] < 300

        async def has_all():
            request = {"maxMessages": 25, "waitMs": 300, "type": "key_shared", "consumerName": "x"}
            _, response = await rest("POST", f"{MESSAGING}/subscription/s/receive", request)
            received.extend(int(one["payload"]) for one in response["messages"])
            if ids := [one["ackId"] for one in response["messages"]]:
                await rest("POST", f"{MESSAGING}/subscription/s/acknowledge", {"ackIds": ids})
            return len(received) == 120

        await eventually(has_all)

    for key in range(7):
        assert [n for n in received if n % 7 == key] == [*range(key, 120, 7)]


@pytest.mark.extended
async def test_the_doctor_says_what_a_subscription_and_a_removed_partition_wait_for(cluster):
    await cluster.create(3, "s")
    traffic = await cluster.traffic()
    await traffic.send()
    await cluster.resize(1)
    await traffic.send()
    await available(await cluster.client.subscribe(TOPIC, "s"))

    async def has_findings():
        text = str(await cluster.client.admin.diagnose(TOPIC))
        return "a resize has removed" in text and "has unacknowledged" in text

    await eventually(has_findings)
