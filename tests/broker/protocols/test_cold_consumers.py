"""RocketMQ's and Pulsar's consumers, dead letters and resizes while the object store is down."""

import pytest

from broker.api.requests import SubscriptionKind
from magnetar import Client, ConsumerType, DeadLetterPolicy, ScheduleOutcome
from tests.broker.offloading import OFFLOAD_LIMITS, moved_to_store, shorten_waits
from tests.broker.protocols.offloaded import BODIES, offload
from tests.broker.protocols.pulsar import raw as pulsar
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.client.resizing.keyed import TOPIC, WAIT_MS, Traffic, consumed
from tests.memory_objects import MemoryObjects
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
def store(monkeypatch):
    shorten_waits(monkeypatch)
    return MemoryObjects()


@pytest.fixture
async def node(store):
    settings = {"rocketmq_port": 0, "pulsar_port": 0, "offload": OFFLOAD_LIMITS}
    async with InProcessCluster() as made, made.broker("b1", object_store=store, **settings) as one:
        yield one


@pytest.fixture
async def client(node):
    async with Client(f"magnetar://{node.address}") as one:
        yield one


async def until_read_fails(node):
    await eventually(lambda: node.broker.parts.offloading.store.counters.read_errors)


async def test_rocketmq_settles_offloaded_messages_and_loses_no_retry(node, store):
    async with rocketmq.connected(node.rocketmq_address) as raw:
        await raw.receive("t")
        for body in BODIES[:3]:
            await raw.send("t", body)
        done, failed, dead = await raw.take("t", 3)
        await offload(node, "t")
        store.down = True
        await raw.ack(done)
        await raw.change(failed, 0)
        await raw.give_up(dead)
        assert await raw.receive("t") == []
        await until_read_fails(node)

        store.down = False
        [again] = await raw.take("t")
        assert (again.body, again.system_properties.delivery_attempt) == (BODIES[1], 2)
        assert rocketmq.bodies(await raw.take("t-g-dead")) == [BODIES[2]]


@pytest.mark.parametrize("kind", [SubscriptionKind.EXCLUSIVE, SubscriptionKind.KEY_SHARED])
async def test_a_pulsar_consumer_connects_and_continues_without_a_gap(node, store, kind):
    async with pulsar.connected(node.pulsar_address) as raw:
        await raw.subscribe("t", type=kind)
        await raw.open_producer("t")
        for number, body in enumerate(BODIES):
            raw.publish(body, number)
        ids = [(await raw.receive())[0].message_id for _ in BODIES]
        await raw.acknowledge(*ids[:3])
    await offload(node, "t", unload=True)
    store.down = True
    async with pulsar.connected(node.pulsar_address) as raw:
        await raw.subscribe("t", type=kind)
        await raw.open_producer("t")
        raw.publish(b"new", 100)
        await raw.expect("send_receipt")
        await until_read_fails(node)

        store.down = False
        assert [(await raw.receive())[1][0] for _ in range(4)] == [*BODIES[3:], b"new"]


async def test_a_delayed_message_passes_an_offloaded_dead_letter(node, store, client):
    options = {"consumer_type": ConsumerType.Shared, "dead_letter_policy": DeadLetterPolicy(1, "d")}
    consumer, dead = await client.subscribe("t", "s", **options), await client.subscribe("d", "s")
    producer = await client.create_producer("t")
    await producer.send(b"failed")
    delayed = await producer.send(b"delayed", deliver_after=3_600)
    failed = await consumer.receive(WAIT_MS)
    topic = await offload(node, "t")
    store.down = True
    consumer.negative_acknowledge(failed)
    await until_read_fails(node)
    assert await producer.reschedule(delayed, deliver_at=1) is ScheduleOutcome.MOVED
    assert [one.data for one in await consumed(consumer, 1)] == [b"delayed"]
    await node.broker.unload(topic)
    await producer.send(b"new")

    store.down = False
    assert (await dead.receive(WAIT_MS)).data == b"failed"
    assert (await consumer.receive(WAIT_MS)).data == b"new"


async def test_an_offloaded_topic_is_resized_and_created_again(node, store, client):
    topics = client.admin.topics
    await topics.create(TOPIC, 2)
    await client.admin.subscriptions.create(TOPIC, "s")
    traffic = Traffic(await client.create_producer(TOPIC))
    await traffic.send()
    await topics.resize(TOPIC, 4)
    await traffic.send()
    for topic in [*node.broker.registry.all()]:
        await moved_to_store(topic)
        await node.broker.unload(topic)

    store.down = True
    for partitions in (1, 3):
        await topics.resize(TOPIC, partitions)
        await traffic.send()
    async with await client.subscribe(TOPIC, "s") as consumer:
        await until_read_fails(node)
        store.down = False
        traffic.check(await consumed(consumer, 400))
    await traffic.producer.close()

    store.down, old = True, {*store.ledgers}
    await topics.delete(TOPIC, force=True)
    await topics.create(TOPIC, 2)
    consumer = await client.subscribe(TOPIC, "s")
    await (await client.create_producer(TOPIC)).send(b"new")
    await topics.offload(TOPIC)
    store.down = False
    await eventually(lambda: (len(store.ledgers), old & {*store.ledgers}), (1, set()))
    assert (await consumer.receive(WAIT_MS)).data == b"new"
