"""A Mosquitto at the edge opens a bridge to the server under test."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from bench.peers.servers import mosquitto
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.mqtt.raw import connected

RETAIN_AS_PUBLISHED = 8


def client_at(port: int):
    return connected(SimpleNamespace(host=LOOPBACK, port=port))


@pytest.mark.parametrize("version", ["mqttv31", "mqttv311", "mqttv50"])
async def test_a_bridge_carries_each_message_once_in_both_directions(ports, tmp_path, version):
    settings = (
        f"connection {version}",
        f"address {LOOPBACK}:{ports[0]}",
        f"bridge_protocol_version {version}",
        f"remote_clientid {version}",
        f"topic {version}/# both 2",
    )
    async with client_at(ports[1]) as centre, client_at(ports[1]) as monitor:
        await monitor.subscribe(f"$SYS/broker/connection/{version}/state")
        await centre.publish(f"{version}/early", b"early", retain=True)
        await centre.subscribe(f"{version}/#", options=RETAIN_AS_PUBLISHED)
        with ExitStack() as stack:
            stack.enter_context(mosquitto.running(tmp_path, port := free_port(), *settings))
            assert await monitor.payloads() == [b"1"]
            async with client_at(port) as edge:
                await edge.subscribe(f"{version}/#", options=RETAIN_AS_PUBLISHED)
                assert await edge.payloads() == await centre.payloads() == [b"early"]
                for number in range(12):  # an echo would arrive before a later message
                    payload, retain = b"%d" % number, number % 4 > 1
                    sender = (edge, centre)[number % 2]
                    await sender.publish(f"{version}/x", payload, qos=number % 3, retain=retain)
                    for one in (*await edge.receive(), *await centre.receive()):
                        assert (one.payload, one.retain) == (payload, retain)
        assert await monitor.payloads() == [b"0"]
