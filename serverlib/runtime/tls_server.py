"""A listening port that accepts both TLS and plain connections.

The first byte of a connection shows which kind it is. asyncio's own server cannot accept both kinds
on one port, nor replace its TLS context after a certificate is renewed. This server therefore
accepts the sockets itself and then hands them to the event loop.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from typing import Final

from magnetar.runtime.network import Address
from serverlib.runtime.log_throttle import LogThrottle
from serverlib.runtime.ports import Sockets, open_sockets

HANDSHAKE_TIMEOUT_S: Final = 10.0
MAX_HANDSHAKES: Final = 1_024
"""The maximum number of pending TLS handshakes.

Above this limit, the oldest handshake is dropped, so that idle connections cannot block new
clients.
"""

_ACCEPT_RETRY_S: Final = 0.5
_TLS_RECORD: Final = b"\x16"

_log = logging.getLogger(__name__)


class TlsServer:
    """A TLS server that listens until it is closed.

    The callback `admit_plain` receives a client's host, and decides whether to accept its
    connection without TLS. The constructor takes listening sockets or opens them, and raises
    OSError if the port cannot be opened.
    """

    def __init__(
        self,
        address: Address | Sockets,
        protocol: Callable[[], asyncio.BaseProtocol],
        context: Callable[[], ssl.SSLContext],
        admit_plain: Callable[[str], bool],
    ) -> None:
        self._protocol = protocol
        self._context = context
        self._admit_plain = admit_plain
        self._loop = asyncio.get_running_loop()
        self._handshakes: dict[asyncio.Task[None], None] = {}
        self._failed = LogThrottle()
        self.sockets = address if isinstance(address, list) else open_sockets(address)
        for listening in self.sockets:
            listening.setblocking(False)
            self._listen(listening)

    def close(self) -> None:
        """Stop listening and drop unfinished handshakes."""
        while self.sockets:
            with self.sockets.pop() as listening:
                self._loop.remove_reader(listening.fileno())
        for handshake in self._handshakes:
            handshake.cancel()

    def _listen(self, listening: socket.socket) -> None:
        if listening in self.sockets:
            self._loop.add_reader(listening.fileno(), self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        try:
            accepted, (host, *_) = listening.accept()
        except BlockingIOError, ConnectionError:
            return
        except OSError as error:  # out of file descriptors
            _log.error("cannot accept a connection: %s", error)
            self._loop.remove_reader(listening.fileno())
            self._loop.call_later(_ACCEPT_RETRY_S, self._listen, listening)
            return
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()

        def ended(task: asyncio.Task[None]) -> None:
            self._handshakes.pop(task, None)
            accepted.close()  # does nothing if the event loop has taken it

        handshake = self._loop.create_task(self._hand_over(accepted, host), name="TLS handshake")
        handshake.add_done_callback(ended)
        self._handshakes[handshake] = None

    async def _hand_over(self, accepted: socket.socket, host: str) -> None:
        try:
            accepted.setblocking(False)
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                first = await self._peek(accepted)
                context = self._context() if first == _TLS_RECORD else None
                if context or (first and self._admit_plain(host)):
                    await self._loop.connect_accepted_socket(
                        self._protocol, socket.socket(fileno=accepted.detach()), ssl=context
                    )
        except OSError as error:
            if isinstance(error, ssl.SSLError) and self._failed.should_log(host):
                _log.warning("the TLS handshake with %s failed: %s", host, error)

    async def _peek(self, accepted: socket.socket) -> bytes:
        readable = asyncio.Event()
        self._loop.add_reader(accepted.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(accepted.fileno())
        return accepted.recv(1, socket.MSG_PEEK)
