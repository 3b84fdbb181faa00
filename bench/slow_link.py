"""A loopback proxy that delays both directions.

Run it as `python -m bench.slow_link PORT TARGET_PORT ROUND_TRIP_MS`. It buffers as much as the flow
control of the two ends lets through.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections import deque
from typing import cast

import uvloop

from server.local.ports import LOOPBACK


class _End(asyncio.Protocol):
    """One end of the proxy, which passes received data to `other` after a delay."""

    other: _End

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._in_flight: deque[bytes] = deque()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._in_flight.append(data)
        asyncio.get_running_loop().call_later(self._delay_s, self._deliver)

    def connection_lost(self, _: Exception | None) -> None:
        self.data_received(b"")

    def _deliver(self) -> None:
        data, transport = self._in_flight.popleft(), self.other.transport
        if data and not transport.is_closing():
            transport.write(data)
        else:
            transport.close()


async def serve(port: int, target_port: int, round_trip_ms: int) -> None:
    loop = asyncio.get_running_loop()

    async def connect(accepted: socket.socket) -> None:
        client, server = _End(round_trip_ms / 2000), _End(round_trip_ms / 2000)
        client.other, server.other = server, client
        await loop.create_connection(lambda: server, LOOPBACK, target_port)
        await loop.connect_accepted_socket(lambda: client, accepted)

    with socket.create_server((LOOPBACK, port)) as listening:
        listening.setblocking(False)
        print("ready", flush=True)
        while True:
            await connect((await loop.sock_accept(listening))[0])


if __name__ == "__main__":
    uvloop.run(serve(*map(int, sys.argv[1:])))
