"""The port of a protocol handler. In permissive TLS mode, it also accepts plain connections."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol, override

from broker.api.connection import Connection, Socket
from broker.protocols.handler import HandlerContext, HandlerCounters
from broker.service.broker import Broker
from broker.topic.memory.share import Account
from magnetar.concurrency.waiters import Waiters
from magnetar.runtime.clock import Clock, yield_to_loop
from magnetar.runtime.network import Address
from serverlib.runtime.ports import BACKLOG, Sockets, cannot_listen, open_sockets
from serverlib.runtime.tls import Tls
from serverlib.runtime.tls_server import TlsServer

ACCEPT_PAUSE_S = 0.001


def peer_of(transport: asyncio.BaseTransport) -> Address:
    return Address(*(transport.get_extra_info("peername") or ("", 0))[:2])


def certificate_of(transport: asyncio.BaseTransport) -> bytes:
    """Return the client's certificate, or empty bytes."""
    tls = transport.get_extra_info("ssl_object")
    return (tls and tls.getpeercert(True)) or b""


def listener_of(broker: Broker, transport: asyncio.BaseTransport) -> str:
    """Return the name of the listener whose port a client has connected to, or "" for none."""
    port = (transport.get_extra_info("sockname") or ("", 0))[1]
    return broker.settings.listener_ports.get(port, ("", ""))[1]


def register(
    broker: Broker, protocol: str, transport: asyncio.BaseTransport, socket: Socket
) -> Connection:
    """Add a new connection to the broker's register, which may abort an older one for it."""
    is_encrypted = transport.get_extra_info("ssl_object") is not None
    return broker.connections.add(protocol, peer_of(transport), socket, is_encrypted=is_encrypted)


class ReadBuffer(bytearray):
    """The bytes that a connection has received but not handled. It limits how far it reads ahead.

    It is a bytearray, so that parsing and deleting a frame need no call of a Python method.
    """

    __slots__ = ("_transport", "_wanted_bytes", "is_paused")

    def __init__(self, transport: asyncio.Transport) -> None:
        super().__init__()
        self._transport = transport
        self._wanted_bytes = 0
        self.is_paused = False

    def add(self, data: bytes, ahead_bytes: int) -> bool:
        """Append data, and return whether the buffer has the size that `want` last asked for.

        If so, and it has more than `ahead_bytes`, pause reading.
        """
        self.extend(data)
        if len(self) < self._wanted_bytes:
            return False
        if len(self) > ahead_bytes and not self.is_paused:
            self.is_paused = True
            self._transport.pause_reading()
        return True

    def want(self, size_bytes: int) -> None:
        """Resume reading, and do not pause again before the buffer has this size."""
        self._wanted_bytes = size_bytes
        if self.is_paused and not self._transport.is_closing():
            self.is_paused = False
            self._transport.resume_reading()


class WriteBuffer:
    """Joins what is written in one turn of the event loop, and then passes it to `send`."""

    __slots__ = ("_parts", "_send", "size_bytes")

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._parts: list[bytes | memoryview] = []
        self.size_bytes = 0

    def write(self, data: bytes | memoryview) -> None:
        if not self._parts:
            asyncio.get_running_loop().call_soon(self.flush)
        self._parts.append(data)
        self.size_bytes += len(data)

    def flush(self) -> None:
        parts, self._parts, self.size_bytes = self._parts, [], 0
        if data := b"".join(parts):
            self._send(data)


class UnsentBytes:
    """Counts what a full socket has not taken in the broker's memory budget.

    Call `count` after each write, and `clear` when the socket has room again or is closed.
    """

    __slots__ = ("_account", "_transport", "is_counted")

    def __init__(self, broker: Broker, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._account = Account(broker.memory.deliveries, "")
        self.is_counted = False
        """Whether the budget counts any bytes. If not, `is_full` is false."""

    @property
    def is_full(self) -> bool:
        """Whether deliveries must wait until the socket has room."""
        return self._account.is_full

    def count(self, tenant: str) -> None:
        size_bytes = self._transport.get_write_buffer_size()
        if size_bytes and size_bytes > self._transport.get_write_buffer_limits()[1]:
            if not self._account.size_bytes:
                self._account.tenant = tenant
            self.is_counted = True
            self._account.set(size_bytes)

    def clear(self) -> None:
        self.is_counted = False
        self._account.set(0)


class OpenConnection(Protocol):
    @property
    def streams(self) -> int:
        """The number of producers and consumers."""

    def close(self) -> None:
        """Send what was written, and close the connection."""

    def abort(self) -> None: ...


class OpenConnections(set[OpenConnection]):
    """The open connections of one handler. Each leaves the set with `discard`."""

    def __init__(self) -> None:
        super().__init__()
        self._emptied = Waiters()

    @override
    def discard(self, connection: object, /) -> None:
        super().discard(connection)
        if not self:
            self._emptied.wake()

    async def until_empty(self) -> None:
        while self:
            await self._emptied.wait()


class TcpHandler(ABC):
    """A `ProtocolHandler`. Each connection keeps itself in `connections` while it is open."""

    protocol: str

    def __init__(self, address: Address, tls: Tls | None, *listener_ports: int) -> None:
        self.connections = OpenConnections()
        self._listener_ports = listener_ports
        self._address = address
        self._tls = tls
        self._clock: Clock | None = None
        self._sockets: Sockets = []
        self._servers: list[asyncio.Server | TlsServer] = []

    @abstractmethod
    def connection_factory(self, context: HandlerContext) -> Callable[[], asyncio.Protocol]: ...

    @property
    def counters(self) -> HandlerCounters:
        return HandlerCounters(streams=sum(connection.streams for connection in self.connections))

    async def open(self) -> Address:
        host = self._address.host
        for port in self._listener_ports:  # first, so that port 0 cannot pick one of them
            self._bind(Address(host, port), f"--{self.protocol}-listener")
        self._bind(self._address, f"--{self.protocol}-port")
        return Address(host, self._sockets[-1].getsockname()[1])

    def _bind(self, address: Address, flag: str) -> None:
        try:
            self._sockets = [*self._sockets, *open_sockets(address)]
        except OSError as error:
            raise cannot_listen(address, flag, error) from error

    async def serve(self, context: HandlerContext) -> None:
        self._clock, tls = context.broker.clock, self._tls
        connection = self.connection_factory(context)
        sockets, self._sockets = self._sockets, []
        if tls is not None:
            self._servers = [
                TlsServer(sockets, connection, lambda: tls.current().server, tls.admit_plain)
            ]
            return
        for listener in sockets:
            loop = asyncio.get_running_loop()
            self._servers.append(
                await loop.create_server(connection, sock=listener, backlog=BACKLOG)
            )

    async def close(self, grace_s: float | None) -> None:
        if self._servers and self._clock is not None:
            # asyncio leaks a socket that it has accepted but not yet given to a transport. Right
            # after a timer there is no such socket.
            await self._clock.sleep(ACCEPT_PAUSE_S)
        for listener in (*self._servers, *self._sockets):
            listener.close()
        self._servers, self._sockets = [], []
        await yield_to_loop()  # the newest connections add themselves to `connections`
        if grace_s is not None and self._clock is not None:
            for connection in [*self.connections]:
                connection.close()
            with suppress(TimeoutError):
                async with asyncio.timeout(grace_s):
                    await self.connections.until_empty()
        for connection in [*self.connections]:
            connection.abort()
