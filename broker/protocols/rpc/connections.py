"""Groups the streams of the SDK into entries of the register of connections."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from broker.access.reauthorization import Ending
from broker.access.rules import Resource
from broker.api.connection import Connection
from broker.api.requests import Principal
from broker.protocols.grpc_tls import is_encrypted
from broker.protocols.rpc.stream_writer import Context
from broker.service.broker import Broker
from magnetar.errors import MagnetarError
from magnetar.wire.user_agent import app_version_of, process_of
from metadata.brokers import GRPC

PULL_IDLE_S: Final = 10.0
"""How long an entry outlasts a pull request, so that a client keeps it from one to the next."""


@dataclass(slots=True)
class _Entry:
    connection: Connection
    streams: int = 0
    idle_watch: Ending | None = None
    """Ends when the credentials of an earlier stream do."""


@dataclass(slots=True)
class _Peer:
    """One HTTP/2 connection. `calls` counts its streams and its Multiplex calls."""

    calls: int = 0
    after_pull: asyncio.TimerHandle | None = None
    entries: dict[str, _Entry] = field(default_factory=dict)


class StreamConnections:
    """One entry for each role that has streams on an HTTP/2 connection.

    An entry lasts until that connection has no stream, Multiplex call or recent pull request. The
    calls of brokers have no entry, even those on behalf of a client.
    """

    def __init__(self, broker: Broker) -> None:
        self._access = broker.access
        self._register = broker.connections
        self._peers: dict[str, _Peer] = {}

    @contextmanager
    def call(self, context: Context) -> Iterator[_Peer]:
        """Keep the entries of the call's HTTP/2 connection while the block runs."""
        peer = self._peers.setdefault(name := context.peer(), _Peer())
        peer.calls += 1
        try:
            yield peer
        finally:
            peer.calls -= 1
            self._remove_if_unused(name, peer)

    def _remove_if_unused(self, name: str, peer: _Peer) -> None:
        if not peer.calls and peer.after_pull is None:
            for entry in self._peers.pop(name).entries.values():
                self._register.remove(entry.connection)
                _stop_watching(entry)

    def pulled(self, context: Context) -> None:
        """Keep the entries for `PULL_IDLE_S`. Call it inside `stream`."""
        if (peer := self._peers.get(name := context.peer())) is None:
            return

        def expire() -> None:
            peer.after_pull = None
            self._remove_if_unused(name, peer)

        if peer.after_pull is not None:
            peer.after_pull.cancel()
        peer.after_pull = asyncio.get_running_loop().call_later(PULL_IDLE_S, expire)

    @asynccontextmanager
    async def stream(self, context: Context, principal: Principal) -> AsyncIterator[Principal]:
        """Yield the principal with its connection. Raises TooManyConnections."""
        is_client = not (principal.is_broker or principal.via)
        if not (is_client and await self._access.is_logged_in(principal)):
            yield principal  # without valid credentials, its request will be refused
            return
        with self.call(context) as peer:
            entry = peer.entries.get(principal.role)
            if entry is None or entry.connection.error is not None:
                _stop_watching(entry)
                entry = peer.entries[principal.role] = _Entry(self._admit(context, principal))
            entry.streams += 1
            try:
                yield replace(principal, connection=entry.connection)
            finally:
                entry.streams -= 1
                if not entry.streams:
                    self._watch_idle(entry, principal)

    def _admit(self, context: Context, principal: Principal) -> Connection:
        register = self._register
        connection = register.add(GRPC, principal.address, None, is_encrypted=is_encrypted(context))
        agent = dict(context.invocation_metadata() or ()).get("user-agent", "")
        name, _, version = str(agent).partition(" ")[0].partition("/")
        connection.describe_client(
            name, version, process_of(str(agent)), app_version_of(str(agent))
        )
        register.admit(connection, principal)
        return connection

    def _watch_idle(self, entry: _Entry, principal: Principal) -> None:
        """Each stream has its own credentials, so only an entry without streams is watched."""
        is_watched = entry.idle_watch is not None and not entry.idle_watch.closed
        if not is_watched and entry.connection.error is None:
            entry.idle_watch = watch = Ending(partial(self._end_if_idle, entry))
            self._register.reauthorizer.add(principal, "cluster.get", Resource(), watch)

    def _end_if_idle(self, entry: _Entry, error: MagnetarError) -> None:
        if not entry.streams:
            self._register.end(entry.connection, error)


def _stop_watching(entry: _Entry | None) -> None:
    if entry is not None and entry.idle_watch is not None:
        entry.idle_watch.close()
