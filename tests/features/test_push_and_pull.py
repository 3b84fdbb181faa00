"""Messages are pushed as permits allow, or pulled with a maximum count and wait."""

import asyncio

import pytest

from magnetar import ConsumerType, InitialPosition
from tests.features.cluster import FeatureCluster, client_of

MESSAGES, WAIT_MS = 1_000, 700


async def test_push_sends_no_more_than_was_requested(cluster: FeatureCluster, topic: str) -> None:
    async with client_of(cluster) as client:
        slow = await client.subscribe(
            topic,
            "s",
            consumer_type=ConsumerType.Shared,
            receiver_queue_size=10,
            initial_position=InitialPosition.Earliest,
        )
        producer = await client.create_producer(topic)
        await (await producer.send_many([b"%d" % number for number in range(MESSAGES)]))
        await slow.receive(30_000)

        fast = await client.subscribe(topic, "s", consumer_type=ConsumerType.Shared)
        taken = 0
        # Times out if the slow consumer was sent more than its window, which is filled in bulk.
        while taken < MESSAGES - 30:
            taken += len(await fast.receive_many(timeout_millis=30_000))

    assert taken < MESSAGES


async def test_pull_takes_at_most_what_it_asks_and_waits_as_long_as_it_says(
    cluster: FeatureCluster, topic: str
) -> None:
    async with client_of(cluster) as client:
        puller = await client.create_puller(topic, "s", initial_position=InitialPosition.Earliest)
        events: list[str] = []
        asyncio.get_running_loop().call_later(WAIT_MS / 1000, events.append, "wait is over")
        nothing = await puller.pull(10, WAIT_MS)
        events.append("pull returned")
        producer = await client.create_producer(topic)
        waiting = asyncio.ensure_future(puller.pull(10, 30_000))
        await (await producer.send_many([b"%d" % number for number in range(25)]))

        pulled = [await waiting, await puller.pull(10), await puller.pull(10)]
        for messages in pulled:
            await puller.acknowledge(messages)
        rest = await puller.pull(10)
        await puller.close()

    assert nothing == [] and rest == []
    assert events == ["wait is over", "pull returned"]
    assert max(map(len, pulled)) <= 10
    assert [int(one.data) for part in pulled for one in part] == list(range(25))[
        : sum(map(len, pulled))
    ]


@pytest.mark.extended
async def test_what_was_pulled_and_not_settled_comes_again(
    cluster: FeatureCluster, topic: str
) -> None:
    async with client_of(cluster) as client:
        puller = await client.create_puller(
            topic, "s", initial_position=InitialPosition.Earliest, lease_millis=300
        )
        await (await client.create_producer(topic)).send(b"once more")

        first = await puller.pull(1, 30_000)
        second = await puller.pull(1, 30_000)
        await puller.acknowledge(second)
        await puller.close()

    assert [one.data for one in (*first, *second)] == [b"once more"] * 2
    assert (first[0].redelivery_count, second[0].redelivery_count) == (0, 1)
