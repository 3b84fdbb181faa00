"""MQTT in a cluster with a broker of the previous release and one of this tree."""

import pytest

from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will, connected
from tests.compatibility.draining import serve_at
from tests.compatibility.mixed import new_broker, old_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def brokers(tmp_path):
    """The cluster, and the MQTT address of each broker by its id."""
    port = free_port()
    with old_cluster(tmp_path, mqtt=True) as cluster, new_broker(cluster, f"--mqtt-port={port}"):
        ports = {"broker-1": cluster.mqtt_ports["broker-1"], "new": port}
        yield cluster, {name: Address(LOOPBACK, port) for name, port in ports.items()}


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
