"""A TCP proxy in the runner, to which a firewall rule diverts a node's connections."""

import asyncio
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from random import Random
from typing import Final

from tests.chaos.cluster import Node
from tests.chaos.faults.firewall import rules
from tests.chaos.forms.processes import RUNNER_HOST
from tests.chaos.site import Site
from tests.chaos.waiting import require_eventually
from tests.support.long_link import Direction, relay

_CHUNK_BYTES: Final = 1 << 20
_WRITES: Final = {1, 2, 5, 14, 15}
"""ZooKeeper's create, delete, setData, multi and create2."""


class End:
    """The proxy's connection to the client or to the server."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()

    async def frame(self) -> bytes:
        """Read a ZooKeeper packet, including its length prefix."""
        head = await self.reader.readexactly(4)
        return head + await self.reader.readexactly(int.from_bytes(head))


async def _until_one_ends(*directions) -> None:
    tasks = [asyncio.create_task(direction) for direction in directions]
    try:
        await next(asyncio.as_completed(tasks))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class Behaviour:
    """A fault that the proxy applies to connections. `unit` describes what `hits` counts."""

    kind: str
    unit: str
    hits = 0

    async def serve(self, client: End, server: End) -> None:
        raise NotImplementedError


class Jitter(Behaviour):
    kind, unit = "slow link", "chunks delayed"

    def __init__(self, seed: float, max_delay_s: float) -> None:
        self._random, self._max_delay_s = Random(seed), max_delay_s

    async def serve(self, client: End, server: End) -> None:
        await _until_one_ends(self._copy(client, server), self._copy(server, client))

    async def _copy(self, source: End, target: End) -> None:
        while data := await source.reader.read(_CHUNK_BYTES):
            await asyncio.sleep(self._random.uniform(0, self._max_delay_s))
            self.hits += 1
            await target.send(data)


class Distance(Behaviour):
    """Makes connections share the delay and the rate of a link."""

    kind, unit = "long link", "connections relayed"

    def __init__(self, there: Direction, back: Direction) -> None:
        self._directions = there, back

    async def serve(self, client: End, server: End) -> None:
        self.hits += 1
        ends = (client.reader, client.writer), (server.reader, server.writer)
        await relay(*ends, *self._directions)


class HalfOpen(Behaviour):
    kind, unit = "half-open link", "requests accepted without a response"

    async def serve(self, client: End, server: End) -> None:
        while await client.reader.read(_CHUNK_BYTES):
            self.hits += 1


class LostReplies(Behaviour):
    """Closes a connection to ZooKeeper instead of forwarding the reply to an applied write."""

    kind, unit = "lost reply", "replies to applied writes lost"

    def __init__(self, seed: float, share: float) -> None:
        self._random, self._share = Random(seed), share

    async def serve(self, client: End, server: End) -> None:
        dropped: set[int] = set()

        async def requests() -> None:
            while frame := await client.frame():
                xid, operation = struct.unpack_from(">ii", frame, 4)
                if operation in _WRITES and self._random.random() < self._share:
                    dropped.add(xid)
                await server.send(frame)

        async def replies() -> None:
            while frame := await server.frame():
                xid, _, error = struct.unpack_from(">iqi", frame, 4)
                if xid in dropped and not error:
                    self.hits += 1
                    return
                await client.send(frame)

        await server.send(await client.frame())  # the handshake has no header
        await client.send(await server.frame())
        await _until_one_ends(requests(), replies())


class FalseSession(Behaviour):
    """Replays ZooKeeper's first handshake and forwards nothing, so the session ends unnoticed."""

    kind, unit = "unnoticed expiry", "reconnects accepted by the proxy"
    _handshake = b""

    async def serve(self, client: End, server: End) -> None:
        hello = await client.frame()
        if not self._handshake:
            await server.send(hello)
            self._handshake = await server.frame()
        await client.send(self._handshake)
        self.hits += 1
        await client.reader.read()


@asynccontextmanager
async def proxied(
    site: Site, node: Node, targets: Sequence[Node], behaviour: Behaviour
) -> AsyncIterator[None]:
    """Reset the connections from `node` to `targets`, and route new ones through the proxy."""
    connections: list[asyncio.Task[None]] = []

    async def serve(target: Node, client: End) -> None:
        with suppress(OSError, EOFError), closing(client.writer):
            server = End(*await asyncio.open_connection(target.host, target.port))
            with closing(server.writer):
                await behaviour.serve(client, server)

    def accept(target: Node, *streams) -> None:
        connections.append(asyncio.create_task(serve(target, End(*streams))))

    listeners = {
        f"ip daddr {target.host} tcp dport {target.port}": await asyncio.start_server(
            partial(accept, target), RUNNER_HOST
        )
        for target in targets
    }
    chains = {
        "nat hook output priority -100": "\n".join(
            f"{match} dnat to {RUNNER_HOST}:{listener.sockets[0].getsockname()[1]}"
            for match, listener in listeners.items()
        ),
        "filter hook output priority 0": "\n".join(
            f"{match} reject with tcp reset" for match in listeners
        ),
    }
    with site.fault(behaviour.kind, node) as fault:
        async with rules(node, chains):
            try:
                await require_eventually(f"there are {behaviour.unit}", lambda: behaviour.hits)
                yield
            finally:
                for listener in listeners.values():
                    listener.close()
                for connection in connections:
                    connection.cancel()
                await asyncio.gather(*connections, return_exceptions=True)
        fault.proof = f"{behaviour.hits} {behaviour.unit}"
