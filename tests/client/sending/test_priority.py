"""A message's priority in the SDK, together with partitions, delays, peers and dead letters."""

import asyncio

import pytest

from magnetar import ConsumerType, DeadLetterPolicy, InitialPosition, ProducerInterceptor, sync
from magnetar.errors import InvalidArgument
from tests.broker.topic.replication.clusters import TOPIC as REPLICATED
from tests.broker.topic.replication.clusters import clusters
from tests.client.resizing.keyed import WAIT_MS, running_cluster
from tests.client.transactions.conftest import received

pytestmark = pytest.mark.extended

SHARED = {"consumer_type": ConsumerType.Shared, "initial_position": InitialPosition.Earliest}


@pytest.fixture
async def cluster():
    async with running_cluster() as made:
        await made.client.admin.policies.set(
            {"priority_dispatch": True}, namespace="public/default"
        )
        yield made


async def priorities(client, count, topic="t"):
    async with await client.subscribe(topic, "s", **SHARED) as consumer:
        return [(one.data, one.priority) for one in await received(consumer, count)]


@pytest.mark.parametrize("partitions", [0, 1])
@pytest.mark.parametrize("interceptors", [[], [ProducerInterceptor()]])
async def test_higher_priorities_arrive_first(cluster, partitions, interceptors):
    await cluster.client.admin.topics.create("t", partitions=partitions)
    await cluster.client.admin.subscriptions.create("t", "s")
    async with await cluster.client.create_producer("t", interceptors=interceptors) as producer:
        producer.send(b"a")
        producer.send(b"b", partition_key="k", priority=255)
        await producer.send_many([b"c", b"d"], priority=7)

    assert await priorities(cluster.client, 4) == [(b"b", 255), (b"c", 7), (b"d", 7), (b"a", 0)]


async def test_the_blocking_producer_sends_priorities(cluster):
    def send():
        with sync.Client(cluster.url) as client, client.create_producer("t") as producer:
            producer.send(b"a", priority=1)
            for number in (2, 3):
                producer.send_async(b"b", priority=number)
            producer.send_many([b"c"], priority=4)

    await cluster.client.admin.topics.create("t")
    await cluster.client.admin.subscriptions.create("t", "s")
    await asyncio.to_thread(send)

    assert [number for _, number in await priorities(cluster.client, 4)] == [4, 3, 2, 1]


@pytest.mark.parametrize("priority", [-1, 256, "1", 1.5, None])
async def test_an_invalid_priority_is_refused(cluster, priority):
    async with await cluster.client.create_producer("t") as producer:
        with pytest.raises(InvalidArgument, match="from 0 to 255"):
            producer.send(b"a", partition_key="k", priority=priority)


async def test_a_delayed_message_and_a_dead_letter_keep_their_priority(cluster):
    client, policy = cluster.client, DeadLetterPolicy(1, "dead")
    consumer = await client.subscribe("t", "s", dead_letter_policy=policy, **SHARED)
    async with await client.create_producer("t") as producer:
        await producer.send(b"a", deliver_after=0.001, priority=9)

    message = await consumer.receive(WAIT_MS)
    consumer.negative_acknowledge(message)

    assert message.priority == 9
    assert await priorities(client, 1, "dead") == [(b"a", 9)]


async def test_a_peer_delivers_its_copies_by_priority():
    async with clusters("a", "b") as (a, b):
        producer = await a.client.create_producer(REPLICATED)
        await b.client.admin.policies.set({"priority_dispatch": True}, namespace="public/default")
        await (await b.client.subscribe(REPLICATED, "s", **SHARED)).close()
        for number in (0, 2, 1):
            await producer.send(b"x", priority=number)
        await a.drained()

        assert [number for _, number in await priorities(b.client, 3, REPLICATED)] == [2, 1, 0]
