"""The port that the handlers of other systems' protocols share."""

import asyncio
import gc
import socket
from contextlib import suppress
from types import SimpleNamespace

import pytest

from broker.protocols.tcp_port import TcpHandler
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address


class Handler(TcpHandler):
    protocol = "test"

    def connection_factory(self, context):
        connections = self.connections

        class Accepted(asyncio.Protocol):
            def connection_made(self, transport):
                connections.add(transport)

        return Accepted


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_that_arrives_while_the_port_closes_is_closed_too(turns):
    handler = Handler(Address("127.0.0.1", 0), None)
    address = await handler.open()
    await handler.serve(SimpleNamespace(broker=SimpleNamespace(clock=SystemClock())))
    with socket.create_connection((address.host, address.port)) as client:
        client.setblocking(False)
        for _ in range(turns):
            await asyncio.sleep(0)

        await handler.close(None)

        gc.collect()  # an unclosed transport warns, which fails the test
        with suppress(ConnectionResetError):
            async with asyncio.timeout(10):
                assert await asyncio.get_running_loop().sock_recv(client, 1) == b""


async def test_a_graceful_close_ends_when_the_last_connection_has_left():
    handler = Handler(Address("127.0.0.1", 0), None)
    await handler.serve(SimpleNamespace(broker=SimpleNamespace(clock=SystemClock())))

    class Leaving:
        def close(self):
            asyncio.get_running_loop().call_soon(handler.connections.discard, self)

    handler.connections.update([Leaving(), Leaving()])

    async with asyncio.timeout(10):
        await handler.close(600)

    assert not handler.connections
