"""MQTT in a cluster with a real broker of release 0.3.0 and one of this tree."""

from __future__ import annotations

import subprocess

import pytest

from demo.cluster import READY, ROOT, ProcessCluster, magnetar, tree_environment
from demo.ports import LOOPBACK, free_port
from demo.processes import start, stop
from magnetar import Client
from magnetar.runtime.network import Address
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will, connected

pytestmark = pytest.mark.slow


@pytest.fixture
def brokers(tmp_path):
    """The cluster, and the MQTT address of each broker by its id."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", "946a2738"])
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    environment = {"PYTHONPATH": f"{tmp_path}:{tmp_path / 'client'}", "PYTHONSAFEPATH": "1"}
    options = {"brokers": 1, "environment": environment, "mqtt": True}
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
            await client.admin.brokers.resume(owner)
            await client.admin.brokers.drain(other)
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
