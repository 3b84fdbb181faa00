"""What gRPC makes of the options of clients and servers."""

import os
import socket
from contextlib import suppress

import grpc

from magnetar.wire.options import (
    CLIENT_OPTIONS,
    PING_TIMEOUT_MS,
    SERVER_OPTIONS,
    SERVER_PING_TIMEOUT_MS,
)


def kernel_timeouts_ms(port: int) -> dict[str, int]:
    """Return TCP_USER_TIMEOUT of both ends of this process's connection to a port."""
    found = {}
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{descriptor}").startswith("socket:"):
                with socket.socket(fileno=os.dup(descriptor)) as one:
                    ends = {"client": one.getpeername(), "server": one.getsockname()}
                    for name in (name for name in ends if ends[name][1:2] == (port,)):
                        found[name] = one.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
    return found


async def test_the_kernel_gives_a_connection_as_much_time_as_a_ping_has() -> None:
    server = grpc.aio.server(options=SERVER_OPTIONS)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", CLIENT_OPTIONS) as channel:
            await channel.channel_ready()
            found = kernel_timeouts_ms(port)
    finally:
        await server.stop(None)

    assert found == {"client": PING_TIMEOUT_MS, "server": SERVER_PING_TIMEOUT_MS}
