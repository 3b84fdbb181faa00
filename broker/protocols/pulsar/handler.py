"""The port for Pulsar's clients."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from broker.protocol_handler import HandlerContext, HandlerCounters
from broker.protocols.pulsar.connection import Connection
from broker.protocols.pulsar.consumers import Seeks
from magnetar.runtime.network import Address
from magnetar.runtime.ports import BACKLOG, Sockets, cannot_listen, open_sockets
from magnetar.runtime.tls import Tls
from magnetar.runtime.tls_server import TlsServer
from metadata.brokers import PULSAR

CLOSE_POLL_S: Final = 0.01


class PulsarHandler:
    """The protocol handler. In permissive TLS mode, its one port also accepts plain connections."""

    protocol: Final = PULSAR

    def __init__(self, address: Address, tls: Tls | None) -> None:
        self._address = address
        self._tls = tls
        self._context: HandlerContext | None = None
        self._sockets: Sockets = []
        self._servers: list[asyncio.Server | TlsServer] = []
        self._connections: set[Connection] = set()

    @property
    def counters(self) -> HandlerCounters:
        return HandlerCounters(streams=sum(one.link.streams for one in self._connections))

    async def open(self) -> Address:
        try:
            self._sockets = open_sockets(self._address)
        except OSError as error:
            raise cannot_listen(self._address, "--pulsar-port", error) from error
        return Address(self._address.host, self._sockets[0].getsockname()[1])

    async def serve(self, context: HandlerContext) -> None:
        self._context, tls = context, self._tls
        connection = partial(Connection, context, Seeks(), self._connections)
        sockets, self._sockets = self._sockets, []
        if tls is not None:
            self._servers = [
                TlsServer(sockets, connection, lambda: tls.current().server, tls.admit_plain)
            ]
            return
        for one in sockets:
            loop = asyncio.get_running_loop()
            self._servers.append(await loop.create_server(connection, sock=one, backlog=BACKLOG))

    async def close(self, grace_s: float | None) -> None:
        for one in (*self._servers, *self._sockets):
            one.close()
        self._servers, self._sockets = [], []
        if grace_s is not None and self._context is not None:
            clock = self._context.broker.clock
            deadline_s = clock.monotonic_s() + grace_s
            for connection in [*self._connections]:
                connection.link.close()
            while self._connections and clock.monotonic_s() < deadline_s:
                await clock.sleep(CLOSE_POLL_S)
        for connection in [*self._connections]:
            connection.link.abort()
