"""Replication between clusters whose object store is down or hangs."""

from contextlib import AsyncExitStack
from datetime import timedelta

import pytest

from magnetar import ConsumerType
from tests.broker.offloading import OFFLOAD_LIMITS, moved_to_store, shorten_waits
from tests.broker.topic.replication.clusters import TOPIC, WAIT_MS, clusters
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
TEXTS = [str(number) * 200 for number in range(5)]


@pytest.fixture(params=["down", "hanging"])
async def sites(request, monkeypatch):
    """Returns two clusters, a replicated consumer of the first, and the switch of an outage."""
    shorten_waits(monkeypatch)
    store = MemoryObjects()

    def outage(is_out=True):
        store.down = is_out and request.param == "down"
        store.responding.clear() if is_out and not store.down else store.responding.set()

    settings = {"object_store": store, "offload": OFFLOAD_LIMITS}
    async with AsyncExitStack() as stack:
        east, west = await stack.enter_async_context(
            clusters("east", "west", settings=settings, retention_minutes=-1)
        )
        stack.callback(outage, False)
        consumer = await east.client.subscribe(TOPIC, "s", consumer_type=ConsumerType.Shared)
        await east.client.admin.subscriptions.replicate(TOPIC, "s")
        yield east, west, consumer, outage


async def offload(cluster):
    await moved_to_store(topic := await cluster.topic())
    await cluster.node.broker.unload(topic)


async def test_acknowledgements_and_delayed_messages_pass_a_cold_backlog(sites):
    east, west, consumer, outage = sites
    await east.publish(TEXTS[0])
    await east.drained()
    await east.cut_off(west)
    for text in TEXTS[1:4]:
        await east.publish(text)
    received = [await consumer.receive(WAIT_MS) for _ in range(4)]
    await consumer.acknowledge_many(received[::2])
    await consumer.close()
    await offload(east)

    outage()
    await east.reconnect(west)
    await east.publish(TEXTS[4])
    async with await east.client.create_producer(TOPIC) as producer:
        await producer.send(b"delayed", deliver_after=timedelta(hours=1))

    async def at_peer():
        return await west.backlog(), (await west.topic()).schedule.count

    await eventually(at_peer, ([], 1))
    [link] = await east.links()
    assert link.backlog_messages >= 4 and link.backlog_seconds > 0

    outage(False)
    await east.drained()
    assert await west.texts() == TEXTS
    assert await west.backlog() == [TEXTS[1], *TEXTS[3:]]


async def test_the_failure_of_an_offloaded_message_holds_up_no_copy(sites):
    east, west, consumer, outage = sites
    for text in TEXTS[:3]:
        await east.publish(text)
    received = [await consumer.receive(WAIT_MS) for _ in range(3)]
    await east.drained()
    await offload(west)

    outage()
    consumer.negative_acknowledge(received[1])
    await east.publish(TEXTS[3])
    assert TEXTS[1] in {(await consumer.receive(WAIT_MS)).data.decode() for _ in range(2)}
    await consumer.acknowledge(received[0])
    await east.drained()
    await east.publish(TEXTS[4])
    await east.drained()

    outage(False)
    assert await west.backlog() == TEXTS[1:]
