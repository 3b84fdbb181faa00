"""The MQTT client of the chaos tests must repeat no QoS 2 message by itself."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from server.local.ports import LOOPBACK
from tests.chaos.mqtt_device import Device

CONNECT, PUBLISH, PUBREL = 1, 3, 6
RESPONSES = {CONNECT: b"\x20\2\1\0", PUBLISH: b"\x50\2\0\1", PUBREL: b"\x70\2\0\1"}


def serve(server: socket.socket, close_at: int | None = None) -> list[int]:
    """Serve one connection up to its PUBREL, and return the types of its packets."""
    kinds = []
    with server.accept()[0] as connection, connection.makefile("rb") as stream:
        connection.settimeout(60)
        while PUBREL not in kinds:
            first, size = stream.read(2)
            stream.read(size)
            kinds.append(kind := first >> 4)
            if kind == close_at:
                break
            connection.sendall(RESPONSES[kind])
    return kinds


@pytest.mark.parametrize("failed_attempts", [0, 1, 2])
@pytest.mark.parametrize(("lost", "repeated"), [(PUBLISH, [PUBLISH, PUBREL]), (PUBREL, [PUBREL])])
def test_a_publish_resumes_at_the_packet_without_a_response(lost, repeated, failed_attempts):
    with (
        socket.create_server((LOOPBACK, 0)) as server,
        closing(Device([server.getsockname()[1]], "writer")) as device,
        ThreadPoolExecutor(1) as pool,
    ):
        server.settimeout(60)
        publishing = pool.submit(device.publish, "t", b"x", qos=2)
        serve(server, close_at=lost)
        for _ in range(failed_attempts):
            serve(server, close_at=CONNECT)

        assert serve(server) == [CONNECT, *repeated]
        publishing.result()
