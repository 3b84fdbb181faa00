"""A relay on loopback that behaves like a long or slow link between two places."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from typing import Final

from magnetar.concurrency.together import for_each
from server.local.ports import LOOPBACK

MBIT: Final = 125_000
"""The bytes per second of 1 Mbit/s."""
_CHUNK_BYTES: Final = 1 << 20
_CHUNK_S: Final = 0.01
_MAX_CHUNKS_IN_FLIGHT: Final = 10_000

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass(slots=True)
class Direction:
    """One direction of a link, which all connections share. Its fields may be changed.

    What exceeds the rate waits in the sockets' buffers, like in a router with a long queue.
    """

    delay_s: float = 0.0
    rate_bytes: float | None = None
    carried_bytes: int = 0
    _free_s: float = 0.0

    async def carry(self, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        """Copy until the source ends, and then raise EOFError."""
        loop = asyncio.get_running_loop()
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_MAX_CHUNKS_IN_FLIGHT)

        async def send() -> None:
            while data := await source.read(self._chunk_bytes()):
                if self.rate_bytes:
                    # Starting a little in the past makes up for timers that fire late.
                    begin_s = max(self._free_s, loop.time() - 2 * _CHUNK_S)
                    self._free_s = begin_s + len(data) / self.rate_bytes
                    await asyncio.sleep(self._free_s - loop.time())
                await in_flight.put((loop.time() + self.delay_s, data))
            await in_flight.put((loop.time() + self.delay_s, b""))

        async def deliver() -> None:
            while True:
                due_s, data = await in_flight.get()
                if due_s > loop.time():
                    await asyncio.sleep(due_s - loop.time())
                if not data:
                    raise EOFError
                self.carried_bytes += len(data)
                target.write(data)
                await target.drain()

        await for_each(lambda step: step(), (send, deliver), at_once=2)

    def _chunk_bytes(self) -> int:
        return max(int(self.rate_bytes * _CHUNK_S), 1_460) if self.rate_bytes else _CHUNK_BYTES


async def relay(client: Streams, server: Streams, there: Direction, back: Direction) -> None:
    """Join two connections until one of them ends."""
    ways = ((there, client[0], server[1]), (back, server[0], client[1]))
    with suppress(OSError, EOFError):
        await for_each(lambda way: way[0].carry(way[1], way[2]), ways, at_once=2)


class LongLink:
    """A link between a near and a far place. Without `rate_bytes`, only its delay matters."""

    def __init__(self, *, round_trip_s: float = 0.0, rate_bytes: float | None = None) -> None:
        self.outward = Direction()
        self.inward = Direction()
        self.change(round_trip_s=round_trip_s, rate_bytes=rate_bytes)
        self._is_cut = False
        self._connections: set[asyncio.Task[None]] = set()

    def change(self, *, round_trip_s: float, rate_bytes: float | None) -> None:
        for direction in (self.outward, self.inward):
            direction.delay_s = round_trip_s / 2
            direction.rate_bytes = rate_bytes

    @property
    def carried_bytes(self) -> int:
        return self.outward.carried_bytes + self.inward.carried_bytes

    def cut(self) -> None:
        """Close all connections, and each new one until `heal` is called."""
        self._is_cut = True
        for connection in self._connections:
            connection.cancel()

    def heal(self) -> None:
        self._is_cut = False

    @asynccontextmanager
    async def port_to(
        self, target_port: int, *, is_far: bool = True, port: int = 0
    ) -> AsyncIterator[int]:
        """Yield a port that leads over this link to a server at the far or at the near place."""
        there, back = (self.outward, self.inward) if is_far else (self.inward, self.outward)
        own: set[asyncio.Task[None]] = set()

        async def serve(client: Streams) -> None:
            with suppress(OSError):
                await asyncio.sleep(there.delay_s + back.delay_s)  # the handshake of TCP
                server = await asyncio.open_connection(LOOPBACK, target_port, limit=_CHUNK_BYTES)
                with closing(server[1]):
                    await relay(client, server, there, back)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if self._is_cut or not listener.is_serving():
                writer.close()
                return
            connection = asyncio.create_task(serve((reader, writer)))
            connection.add_done_callback(lambda _: writer.close())
            for connections in (own, self._connections):
                connections.add(connection)
                connection.add_done_callback(connections.discard)

        listener = await asyncio.start_server(accept, LOOPBACK, port, limit=_CHUNK_BYTES)
        try:
            yield listener.sockets[0].getsockname()[1]
        finally:
            listener.close()
            for connection in own:
                connection.cancel()
            await asyncio.gather(*own, return_exceptions=True)
