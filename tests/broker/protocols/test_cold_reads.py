"""Clients of each protocol while the object store hangs or is down."""

import pytest

from broker.protocols.amqp.methods import Method
from broker.protocols.kafka.errors import KafkaCode
from broker.settings import MqttLimits
from magnetar import Client, ConsumerType, MessageId
from tests.broker.offloading import OFFLOAD_LIMITS, shorten_waits
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.offloaded import BODIES, offload
from tests.memory_objects import MemoryObjects
from tests.sim.kafka import wire
from tests.sim.kafka.share_member import ShareMember, acquired_in, partitions_in
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
def store(monkeypatch):
    shorten_waits(monkeypatch)
    return MemoryObjects()


@pytest.fixture
async def node(store):
    ports = {"kafka_port": 0, "amqp_port": 0, "mqtt_port": 0}
    settings = {"offload": OFFLOAD_LIMITS, "mqtt": MqttLimits(queued_per_session=2)}
    async with (
        InProcessCluster() as made,
        made.broker("b1", object_store=store, **ports, **settings) as one,
    ):
        yield one


async def test_cold_kafka_partitions_delay_no_other_and_all_continue(node, store, monkeypatch):
    monkeypatch.setattr("ledger.offload.waiting.MAX_COLD_READS", 1)
    async with kafka.connected(node.kafka_address) as raw:
        await raw.create("t", 3)
        for index in range(3):
            for body in BODIES:
                await raw.produce("t", wire.batch(body), index)
        for index in range(2):
            await offload(node, f"t-partition-{index}")

        async def fetch(*offsets):
            return (await raw.call(wire.fetch("t", offsets, 60_000))).topics[0].partitions

        store.responding.clear()
        results = await fetch(1, 1, 5)
        assert [wire.values_in(one.records) for one in results] == [{}, {}, {5: BODIES[5]}]
        assert [(one.error, one.high_watermark) for one in results] == [(0, 6)] * 3
        assert (await raw.offset("t", 1)).error == KafkaCode.KAFKA_STORAGE_ERROR
        assert (await raw.offset("t", -2)).offset == 0
        store.down = True
        store.responding.set()
        assert KafkaCode.KAFKA_STORAGE_ERROR in [one.error for one in await fetch(1, 1, 6)]

        store.down, found = False, [{}, {}]
        for _ in range(100):  # the third partition answers each request at once
            results = await fetch(*(1 + len(one) for one in found), 5)
            for values, result in zip(found, results, strict=False):
                values |= wire.values_in(result.records or b"")
        assert found == [dict(enumerate(BODIES[1:], 1))] * 2


async def test_a_kafka_fetch_without_a_wait_gets_offloaded_records(node, monkeypatch):
    monkeypatch.setattr("broker.protocols.kafka.fetch.COLD_WAIT_S", 60)
    async with kafka.connected(node.kafka_address) as raw:
        await raw.create("t")
        for body in BODIES:
            await raw.produce("t", wire.batch(body))
        await offload(node, "t-partition-0")
        assert await raw.values("t") == dict(enumerate(BODIES))


async def test_a_cold_mqtt_session_delays_no_other(node, store):
    def connected(name, **options):
        return mqtt.connected(node.mqtt_address, name, clean=False, session_expiry=600, **options)

    async with connected("sender") as sender:
        async with connected("cold") as cold:
            await cold.subscribe("old")
            await cold.disconnect()
        await sender.publish("old", *BODIES)
        (await offload(node, "mqtt")).abandon()
    store.responding.clear()
    async with connected("cold") as cold, connected("live", receive_maximum=1) as live:
        await live.subscribe("new")
        await live.publish("new", *BODIES)  # more than its queue holds, so it reads the log too
        assert await live.payloads(len(BODIES)) == BODIES
        store.down, errors = True, node.broker.parts.offloading.store.counters
        store.responding.set()
        await eventually(lambda: errors.read_errors > 1)
        store.down = False
        assert await cold.payloads(len(BODIES)) == BODIES


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish"])
async def test_a_cold_queue_takes_messages_and_is_not_empty(node, store, monkeypatch, overflow):
    for name in ("GET_TIMEOUT_S", "GET_OFFLOADED_S"):
        monkeypatch.setattr(f"broker.features.queues.queue_session.{name}", 0.005)
    async with amqp.connected(node.amqp_address) as raw:
        await raw.declare("q", max_length_bytes=10_000, overflow=overflow)
        await raw.publish("q", *BODIES)
        assert (await raw.get("q")).body == BODIES[0]
        await raw.close()
    await offload(node, "q", unload=True)
    store.responding.clear()
    async with amqp.connected(node.amqp_address) as raw:
        await raw.publish("q", b"new")
        assert await raw.count("q") == len(BODIES)
        with pytest.raises(amqp.Closed, match=r"406.*offloaded"):
            await raw.get("q")
        await raw.open_channel()
        await raw.consume("q")
        store.responding.set()
        assert await raw.bodies(len(BODIES)) == [*BODIES[1:], b"new"]


@pytest.mark.parametrize("moves", [False, True])
async def test_outcomes_that_need_the_store_hold_up_no_publish(node, store, monkeypatch, moves):
    monkeypatch.setattr("broker.features.queues.queue_session.RETRY_S", 0.002)
    async with amqp.connected(node.amqp_address) as raw:
        await raw.declare("q")
        await raw.publish("q", *BODIES[:2])
        await raw.consume("q", prefetch=2)
        rejected, acknowledged = await raw.receive(2)
        topic = await offload(node, "q")
        store.down = True
        if moves:
            await node.broker.unload(topic)
        raw.send(Method.BASIC_REJECT, rejected.tag, False)
        raw.send(Method.BASIC_ACK, acknowledged.tag, False)
        await eventually(lambda: node.broker.parts.offloading.store.counters.read_errors > 2)
        await raw.publish("q", b"new")
        store.down = False
        queue = (await node.broker.existing_topic(topic.name)).subscription_named("queue")
        await eventually(lambda: queue.cursor.floor == 2)


async def test_a_share_group_gets_its_warm_partition_first(node, store):
    async with kafka.connected(node.kafka_address) as raw:
        await raw.create("t", 2)
        member = ShareMember(raw.call, "m")
        assert not (await member.heartbeat("t")).error
        for body in BODIES:
            await raw.produce("t", wire.batch(body), 0)
        await raw.produce("t", wire.batch(b"warm"), 1)
        topic = node.broker.registry.get("persistent://public/default/t-partition-0")
        await topic.subscription_named("g").positioning.seek_ordinal(3)
        await offload(node, "t-partition-0", unload=True)

        async def fetched(count):
            found = []
            while len(found) < count:
                for one in partitions_in(await member.fetch(60_000)):
                    assert not one.error
                    found += (value for value, _ in acquired_in(one).values())
            return found

        store.responding.clear()
        assert await fetched(1) == [b"warm"]
        store.responding.set()
        assert await fetched(3) == BODIES[3:]


async def test_the_sdk_is_served_beside_a_puller_that_waits(node, store):
    async with Client(f"magnetar://{node.address}") as client:
        await (await client.subscribe("t", "cold", consumer_type=ConsumerType.Shared)).close()
        producer = await client.create_producer("t")
        for body in BODIES:
            await producer.send(body)
        await client.admin.subscriptions.skip("t", "cold", 3)
        await offload(node, "t", unload=True)
        store.responding.clear()

        puller = await client.create_puller("t", "cold")
        assert await puller.pull() == []
        reader = await client.create_reader("t", MessageId.latest)
        assert not await reader.has_message_available()
        await producer.send(b"new")
        assert (await reader.read_next(60_000)).data == b"new"
        assert (await client.admin.topics.stats("t")).messages == len(BODIES) + 1
        await client.admin.diagnose()
        store.responding.set()
        pulled = []
        while len(pulled) < 4:
            pulled += await puller.pull(wait_millis=60_000)
        assert [one.data for one in pulled] == [*BODIES[3:], b"new"]
