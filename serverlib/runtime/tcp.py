"""Framed links over TCP, for asyncio and uvloop.

Each frame has this layout::

    +-----------------+----------------------+
    | u32 length (BE) | body, `length` bytes |
    +-----------------+----------------------+

Frames sent in one iteration of the event loop are combined into one write. The length is checked
before the body is buffered, so a peer that speaks another protocol cannot use up memory.
"""

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final, cast, override

from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Accept, Address, Buffer, FrameLink, OnClosed, OnFrame
from serverlib.runtime.log_throttle import LogThrottle
from serverlib.runtime.ports import BACKLOG, EVERY_INTERFACE, cannot_listen, open_every_interface
from serverlib.runtime.tls import Tls, explain
from serverlib.runtime.tls_server import TlsServer

MAX_FRAME_BYTES: Final = 64 << 20
"""The default size limit for frames in both directions."""

_LENGTH_BYTES: Final = 4
_FLUSH_BYTES: Final = 512 << 10  # above this, write without waiting for the next iteration
_JOIN_BYTES: Final = 64 << 10  # below this one copy is cheaper than a vector of small parts
_SMALL_PIECE_BYTES: Final = 4 << 10
_HIGH_WATER_BYTES: Final = 1 << 20
_LOW_WATER_BYTES: Final = 256 << 10
_CLOSE_TIMEOUT_S: Final = 5.0
_PROBES: Final = {
    "TCP_KEEPIDLE": 20,
    "TCP_KEEPINTVL": 5,
    "TCP_KEEPCNT": 3,
    "TCP_KEEPALIVE": 20,  # the name of TCP_KEEPIDLE on macOS
}
"""TCP keep-alive options: idle seconds, seconds between probes, and the number of probes."""

_HTTP_PREFIXES: Final = (b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"OPTI", b"PATC", b"PRI ")
_HTTP_RESPONSE: Final = b"HTTP"
_TLS_HELLO: Final = b"\x16\x03"
_NO_HTTP: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"this port speaks a Magnetar protocol of length-prefixed frames, not HTTP or gRPC\n"
)
"""The response for a browser, curl or gRPC client that connects to this port by mistake."""

_log = logging.getLogger(__name__)
_log_throttle = LogThrottle()


def _ignore_frame(_: memoryview) -> None:
    """Discard a frame of a link that has no handler."""


def _ignore_close() -> None:
    """Ignore the close of a link that has no handler."""


class TcpLink(asyncio.Protocol):
    """One side of a TCP connection, as a `FrameLink`."""

    def __init__(self, max_frame_bytes: int, on_lost: Callable[[TcpLink], None]) -> None:
        self.on_frame: OnFrame = _ignore_frame
        self.on_closed: OnClosed = _ignore_close
        self._max_frame_bytes = max_frame_bytes
        self._on_lost = on_lost
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._peer = "unconnected"
        self._received: list[Buffer] = []
        """The pieces of an incomplete frame, with its length field."""
        self._missing_bytes = 0
        """How many more bytes complete that frame, or else its length field."""
        self._parts: list[Buffer] = []
        self._parts_bytes = 0
        self._flush_due = False
        self._paused = False
        self._closed = False
        self._drained: list[asyncio.Future[None]] = []

    # FrameLink

    @property
    def peer(self) -> str:
        """The peer's address, for logs."""
        return self._peer

    @property
    def pending_bytes(self) -> int:
        """Bytes accepted by `send` and not yet handed to the kernel."""
        if self._transport is None or self._closed:
            return 0
        return self._parts_bytes + self._transport.get_write_buffer_size()

    def send(self, *parts: Buffer) -> None:
        """Send one frame without blocking. The caller must not modify the parts afterwards."""
        if self._closed:
            return
        self._buffer(parts)
        if self._parts_bytes >= _FLUSH_BYTES:
            self._flush()
        elif not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush_tick)

    def send_now(self, *parts: Buffer) -> None:
        """Write a frame, after the buffered ones, in this iteration of the event loop."""
        if self._transport is not None and not self._transport.is_closing():
            self._buffer(parts)
            self._flush()

    def _buffer(self, parts: tuple[Buffer, ...]) -> None:
        length = sum(map(len, parts))
        if length > self._max_frame_bytes:
            raise ValueError(
                f"frame too large: {length} bytes exceed the limit of {self._max_frame_bytes}"
            )
        self._parts.append(length.to_bytes(_LENGTH_BYTES, "big"))
        self._parts += parts
        self._parts_bytes += _LENGTH_BYTES + length

    async def drain(self) -> None:
        """Write out the buffered frames, then wait until the transport's buffer has room or the
        link closes.
        """
        self._flush()
        while self._paused and not self._closed:
            waiter: asyncio.Future[None] = self._loop.create_future()
            self._drained.append(waiter)
            await waiter

    def close(self) -> None:
        """Send the buffered frames, then close the link. Incoming frames are ignored."""
        if self._closed:
            return
        self._flush()
        self._closed = True
        self._release_drained()
        transport = self._transport
        if transport is not None:
            transport.close()
            # A peer that never reads must not keep the socket open forever.
            self._loop.call_later(_CLOSE_TIMEOUT_S, transport.abort)

    def abort(self) -> None:
        """Close the link immediately, discarding unsent data."""
        self._closed = True
        self._release_drained()
        if self._transport is not None:
            self._transport.abort()

    # asyncio.Protocol

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses of asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES, low=_LOW_WATER_BYTES)
        name = transport.get_extra_info("peername")
        self._peer = str(Address(*name[:2])) if isinstance(name, tuple) else str(name)
        _keep_alive(transport.get_extra_info("socket"))

    @override
    def data_received(self, data: bytes) -> None:
        if self._closed:
            return
        view = memoryview(data)
        while self._missing_bytes:
            piece, view = view[: self._missing_bytes], view[self._missing_bytes :]
            self._keep(piece, self._missing_bytes - len(piece))
            if self._missing_bytes:
                return
            # The frame gets immutable bytes of its own, which its handler can keep without a copy.
            joined = b"".join(self._received)
            self._received.clear()
            self._deliver_frames(memoryview(joined))
            if self._closed:
                return
        self._deliver_frames(view)

    @override
    def pause_writing(self) -> None:
        self._paused = True

    @override
    def resume_writing(self) -> None:
        self._paused = False
        self._release_drained()

    @override
    def connection_lost(self, exception: Exception | None) -> None:
        self._closed = True
        self._release_drained()
        self._parts.clear()
        self._received.clear()
        self._on_lost(self)
        on_closed, self.on_closed = self.on_closed, _ignore_close
        self.on_frame = _ignore_frame
        on_closed()

    # internals

    def _deliver_frames(self, view: memoryview) -> None:
        """Deliver the complete frames in `view`, and buffer the remaining bytes."""
        at, end = 0, len(view)
        while end - at >= _LENGTH_BYTES:
            length = int.from_bytes(view[at : at + _LENGTH_BYTES], "big")
            if length > self._max_frame_bytes:
                self._reject(length, bytes(view[at : at + _LENGTH_BYTES]))
                return
            body = at + _LENGTH_BYTES
            if end - body < length:
                self._keep(view[at:], body + length - end)
                return
            at = body + length
            try:
                self.on_frame(view[body:at])
            except Exception:
                _log.exception("cannot handle a frame from %s; closing the connection", self._peer)
                self.abort()
                return
            if self._closed:
                return
        if at < end:
            self._keep(view[at:], at + _LENGTH_BYTES - end)

    def _keep(self, piece: memoryview, missing_bytes: int) -> None:
        """Add to the incomplete frame. Small pieces are merged, so that they take little memory."""
        received = self._received
        self._missing_bytes = missing_bytes
        if len(piece) >= _SMALL_PIECE_BYTES:
            received.append(piece)
        elif received and isinstance(last := received[-1], bytearray):
            last += piece
        else:
            received.append(bytearray(piece))

    def _reject(self, length: int, prefix: bytes) -> None:
        if prefix in _HTTP_PREFIXES and self._transport is not None:
            self._warn_throttled(
                "%s speaks HTTP or gRPC to a port that does not; clients must use a broker's"
                " --port, and browsers and probes the --http-port"
            )
            self._transport.write(_NO_HTTP)
            self.close()
            return
        if prefix == _HTTP_RESPONSE:
            self._warn_throttled(
                "%s speaks HTTP, so it is a server's --http-port or another program"
            )
        elif prefix.startswith(_TLS_HELLO):
            self._warn_throttled("%s asks for TLS, but this process has no --tls-certificate")
        else:
            self._warn_throttled(
                f"%s does not speak this protocol: it announced a frame of {length} bytes"
            )
        self.abort()

    def _warn_throttled(self, what: str) -> None:
        if _log_throttle.should_log(self._peer.rpartition(":")[0]):
            _log.warning(what, self._peer)

    def _flush_tick(self) -> None:
        self._flush_due = False
        self._flush()

    def _flush(self) -> None:
        if not self._parts or self._transport is None or self._closed:
            return
        parts, size = self._parts, self._parts_bytes
        self._parts, self._parts_bytes = [], 0
        if size <= _JOIN_BYTES:
            self._transport.write(b"".join(parts))
        else:
            self._transport.writelines(parts)

    def _release_drained(self) -> None:
        waiters, self._drained = self._drained, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)


def _keep_alive(endpoint: socket.socket | None) -> None:
    """Enable TCP keep-alive, so that firewalls do not drop an idle connection."""
    if endpoint is None or endpoint.family not in (socket.AF_INET, socket.AF_INET6):
        return
    with contextlib.suppress(OSError):  # macOS refuses options once the peer has reset the link
        endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _PROBES.items():
            if (number := getattr(socket, option, None)) is not None:  # options vary by platform
                endpoint.setsockopt(socket.IPPROTO_TCP, number, value)


class TcpListener:
    """A listening TCP port."""

    def __init__(
        self, server: asyncio.Server | TlsServer, links: dict[TcpLink, None], host: str
    ) -> None:
        self._server = server
        self._links = links
        self._address = Address(host, server.sockets[0].getsockname()[1])

    @property
    def address(self) -> Address:
        """The listening address, with the port that was actually bound."""
        return self._address

    async def close(self) -> None:
        """Stop listening, and close every accepted link."""
        self._server.close()
        await asyncio.sleep(0)  # the newest links add themselves
        for link in list(self._links):
            link.abort()
        await asyncio.sleep(0)


class TcpNetwork:
    """A `Network` over TCP or TLS.

    In permissive TLS mode, listeners accept connections with and without TLS, and `connect` falls
    back to plain TCP if a server drops the TLS handshake. An invalid server certificate never
    causes a fallback.
    """

    def __init__(self, *, max_frame_bytes: int = MAX_FRAME_BYTES, tls: Tls | None = None) -> None:
        self._max_frame_bytes = max_frame_bytes
        self._tls = tls

    async def connect(
        self, address: Address, on_frame: OnFrame, on_closed: OnClosed, timeout_s: float
    ) -> FrameLink:
        """Open a link. Raises ConnectionFailed."""

        def make() -> TcpLink:
            return _OpenedLink(self._max_frame_bytes, on_frame, on_closed)

        try:
            async with asyncio.timeout(timeout_s):
                return await self._open(address, make)
        except TimeoutError as error:
            raise ConnectionFailed(f"no response from {address} in {timeout_s} s") from error
        except OSError as error:
            raise ConnectionFailed(f"{address} cannot be reached: {error}") from error

    async def _open(self, address: Address, make: Callable[[], TcpLink]) -> TcpLink:
        loop, host, port = asyncio.get_running_loop(), address.host, address.port
        if (tls := self._tls) is not None:
            try:
                return (await loop.create_connection(make, host, port, ssl=tls.current().client))[1]
            except (ssl.SSLError, ConnectionResetError) as error:
                if isinstance(error, ssl.SSLError) or not tls.admit_plain(str(address)):
                    problem = f"cannot connect to {address}: {explain(error, host)}"
                    if _log_throttle.should_log(str(address)):
                        _log.warning(problem)
                    raise ConnectionFailed(problem) from error
        return (await loop.create_connection(make, host, port))[1]

    async def listen(self, address: Address, accept: Accept) -> TcpListener:
        """Listen on the address, where port 0 picks a free port. Raises OSError if it is in use."""
        links: dict[TcpLink, None] = {}

        def make() -> _AcceptedLink:
            return _AcceptedLink(self._max_frame_bytes, links, accept)

        create = partial(asyncio.get_running_loop().create_server, make)
        server: asyncio.Server | TlsServer
        try:
            if (tls := self._tls) is not None:
                server = TlsServer(address, make, lambda: tls.current().server, tls.admit_plain)
            elif address.host == EVERY_INTERFACE:
                server = await create(sock=open_every_interface(address.port))
            else:
                server = await create(address.host, address.port, backlog=BACKLOG)
        except OSError as error:
            raise cannot_listen(address, "--port", error) from error
        return TcpListener(server, links, address.host)


class _OpenedLink(TcpLink):
    """An outgoing link.

    Its callbacks are installed only once it is connected, so a failed handshake does not call
    `on_closed`.
    """

    def __init__(self, max_frame_bytes: int, on_frame: OnFrame, on_closed: OnClosed) -> None:
        super().__init__(max_frame_bytes, lambda _: None)
        self._callbacks = on_frame, on_closed

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.on_frame, self.on_closed = self._callbacks


class _AcceptedLink(TcpLink):
    """An incoming link, which gets its callbacks from `accept` once it is connected."""

    def __init__(self, max_frame_bytes: int, links: dict[TcpLink, None], accept: Accept) -> None:
        super().__init__(max_frame_bytes, lambda link: links.pop(link, None))
        self._links = links
        self._accept = accept

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._links[self] = None
        try:
            self.on_frame, self.on_closed = self._accept(self)
        except Exception:
            _log.exception("cannot accept the connection from %s", self.peer)
            self.abort()
