"""Clients of each protocol while the object store hangs or is down."""

from __future__ import annotations

import pytest

from broker.protocols.kafka.errors import Code
from broker.settings import MqttLimits
from tests.broker.machine import machine
from tests.broker.offloading import OFFLOAD_LIMITS, moved_to_store, shorten_waits
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.ledger.cluster import until
from tests.memory_objects import MemoryObjects
from tests.sim.kafka import wire

BODIES = [b"%d" % number * 200 for number in range(6)]


@pytest.fixture
def store(monkeypatch):
    shorten_waits(monkeypatch)
    return MemoryObjects()


@pytest.fixture
async def node(store):
    ports = {"kafka_port": 0, "amqp_port": 0, "mqtt_port": 0}
    settings = {"offload": OFFLOAD_LIMITS, "mqtt": MqttLimits(queued_per_session=2)}
    async with machine() as made, made.broker("b1", object_store=store, **ports, **settings) as one:
        yield one


async def offload(node, name, *, unload=False):
    topic = node.broker.registry.get(f"persistent://public/default/{name}")
    await moved_to_store(topic)
    if unload:
        await node.broker.unload(topic)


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
        assert (await raw.offset("t", 1)).error == Code.KAFKA_STORAGE_ERROR
        assert (await raw.offset("t", -2)).offset == 0
        store.down = True
        store.responding.set()
        assert Code.KAFKA_STORAGE_ERROR in [one.error for one in await fetch(1, 1, 6)]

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
        await offload(node, "mqtt", unload=True)
    store.responding.clear()
    async with connected("cold") as cold, connected("live", receive_maximum=1) as live:
        await live.subscribe("new")
        await live.publish("new", *BODIES)  # more than its queue holds, so it reads the log too
        assert await live.payloads(len(BODIES)) == BODIES
        store.down, errors = True, node.broker.parts.offloading.store.counters
        store.responding.set()
        await until(lambda: errors.read_errors > 1)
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
