"""MQTT in a cluster with a real broker of release 0.3.0 and one of this tree."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from magnetar import Client
from magnetar.errors import ConnectionFailed, NotSupported
from magnetar.runtime.network import Address
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will, connected
from tests.compatibility.draining import serve_at
from tests.releases import unpack
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def brokers(tmp_path):
    """The cluster, and the MQTT address of each broker by its id."""
    environment = unpack("0.3.0", tmp_path)
    options = {"brokers": 1, "environment": environment, "mqtt": True, "kafka": True}
    with ProcessCluster(tmp_path / "cluster", **options) as cluster:
        ports = {"broker-1": cluster.mqtt_ports["broker-1"], "new": free_port()}
        command = magnetar("broker", "--metadata", cluster.metadata_url, f"--port={free_port()}")
        command += ["--id=new", f"--admin-port={free_port()}", f"--mqtt-port={ports['new']}"]
        child = start("new", command, cluster.directory / "new.log", tree_environment())
        try:
            child.wait_until_ready(READY)
            yield cluster, {name: Address(LOOPBACK, port) for name, port in ports.items()}
        finally:
            stop([child])


async def test_sessions_and_retained_messages_move_between_the_releases(brokers):
    cluster, addresses = brokers
    old, new = addresses.values()
    async with Client(cluster.service_url) as client:
        for round_, (owner, other) in enumerate([("new", "broker-1"), ("broker-1", "new")] * 2):
            at, elsewhere = (old, new) if round_ < 2 else (new, old)
            payload = b"%d" % round_
            await serve_at(client.admin, owner, other)
            async with (
                connected(at, "device", will=Will("wills", payload), **PERSISTENT) as device,
                connected(elsewhere) as other_device,
            ):
                assert (await client.admin.topics.stats("mqtt")).owner == owner
                assert device.session_present == bool(round_)
                if round_:
                    assert await device.payloads() == [b"%d" % (round_ - 1)]
                await device.subscribe("commands", qos=2)
                await other_device.subscribe("wills", "state")
                assert await other_device.payloads(bool(round_)) == [b"on"] * bool(round_)
                await device.publish("state", b"on", qos=2, retain=True)
                async with connected(elsewhere, "device", **PERSISTENT) as successor:
                    assert await other_device.payloads(2) == [b"on", payload]
                    await successor.disconnect()
                await other_device.publish("commands", payload, qos=2)
                await other_device.disconnect()


async def test_the_lists_are_right_after_the_old_broker_has_unloaded_a_topic(brokers):
    cluster, addresses = brokers
    old = addresses["broker-1"]
    async with Client(cluster.service_url) as at_old:
        address = next(x.address for x in await at_old.admin.brokers.list() if x.broker_id == "new")
        with pytest.raises(NotSupported, match="upgrade it"):
            await at_old.admin.devices.list()
    async with Client(f"magnetar://{address}") as client:
        admin = client.admin

        async def devices():
            return [(x.client_id, x.backlog_messages) for x in (await admin.devices.list()).devices]

        async def lags():
            return [(x.name, x.lag) for x in (await admin.groups.list()).groups]

        async def owner_of_topic() -> str:
            with suppress(ConnectionFailed):
                return (await admin.topics.stats("mqtt")).owner
            return ""

        async def has_group() -> bool:
            return bool((await admin.topics.stats("mqtt")).groups)

        await serve_at(admin, "new", "broker-1")
        await (await client.create_producer("mqtt")).close()
        await admin.topics.unload("mqtt")  # its `hold_kinds` has no sessions

        await serve_at(admin, "broker-1", "new")
        async with connected(old, "device", **PERSISTENT) as device:
            await device.subscribe("a")
            await device.disconnect()
        async with connected(old) as publisher:
            await publisher.publish("a", b"1", b"2", b"3")
            await publisher.disconnect()
        port = int(cluster.kafka_servers.rpartition(":")[2])
        async with kafka.connected(Address(LOOPBACK, port)) as raw:
            await eventually(partial(raw.commit, "g", "mqtt", 1), 0, timeout_s=90)
        await eventually(has_group, timeout_s=90)
        (last,) = await admin.messages.last_ids("mqtt")
        assert "upgrade it" in (await admin.messages.trace("mqtt", last)).warnings[0]
        with pytest.raises(NotSupported, match="upgrade it"):
            await admin.devices.end_session("device")
        for listed in (await admin.devices.list(), await admin.transactions.list()):
            assert "upgrade it" in listed.page.unanswered["broker-1"]
        assert not (await admin.schemas.subjects()).page.unanswered
        cluster.kill("broker-1")  # or its link for MQTT clients would load the topic again
        await asyncio.to_thread(cluster.restart, "broker-1")
        await eventually(owner_of_topic, "broker-1", timeout_s=90)
        await admin.topics.unload("mqtt")

        await serve_at(admin, "new", "broker-1")
        await eventually(devices, [("device", 3)], timeout_s=90)
        await eventually(lags, [("g", 2)], timeout_s=90)
        assert not (await admin.topics.get("mqtt")).owner

        await admin.topics.stats("mqtt")
        await admin.topics.unload("mqtt")  # with `totals` now
        await serve_at(admin, "broker-1", "new")
        async with connected(old, "device", **PERSISTENT) as device:
            assert await device.payloads(3) == [b"1", b"2", b"3"]
