"""Makes kazoo send and receive many requests per system call.

By itself, kazoo makes about ten system calls per request, and passes each response through a third
thread. Each of these steps releases the interpreter lock, and must win it back from the event loop.
Encoding, decoding and error handling remain kazoo's.
"""

import asyncio
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Final

READ_BYTES: Final = 64 << 10
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class _Wakeup:
    """Replaces both ends of the socket pair that wakes kazoo's thread, with one byte per batch.

    The event loop sends the byte in its next turn, so the requests of one turn are one batch.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, loop_thread: int) -> None:
        self._loop, self._loop_thread = loop, loop_thread
        self._reader, self._writer = socket.socketpair()
        self._is_scheduled = False
        self._is_closed = False
        self._is_set = False
        self.fileno = self._reader.fileno

    def send(self, _byte: bytes) -> None:
        if self._is_closed or threading.get_ident() != self._loop_thread:
            self._set()
        elif not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._set_after_turn)

    def _set_after_turn(self) -> None:
        self._is_scheduled = False
        with suppress(OSError):  # kazoo has stopped meanwhile, which fails its queued requests
            self._set()

    def _set(self) -> None:
        if not self._is_set:
            self._is_set = True
            self._writer.send(b"\0")

    def recv(self, _size: int) -> None:
        """Do nothing. kazoo calls this after each request."""

    def clear(self) -> None:
        """Reset the signal. The caller must look at the queue afterwards."""
        self._reader.recv(READ_BYTES)
        self._is_set = False

    def close(self) -> None:
        self._is_closed = True
        self._is_set = False  # so that a later `send` fails, as kazoo expects
        self._reader.close()
        self._writer.close()


class KazooBatches:
    """Patches a kazoo client that has not been started. Create it on the event loop."""

    def __init__(self, client: Any, result_type: Callable[[object], object]) -> None:
        self._client = client
        self._connection = connection = client._connection
        self._send_one, connection._send_request = connection._send_request, self._send_all
        self._read_one, connection._read_socket = connection._read_socket, self._read_all
        self._write, connection._write = connection._write, self._collect
        self._read, connection._read = connection._read, self._take
        self._unsent: list[bytes] | None = None
        self._unread = bytearray()
        self._reads_ahead = False
        loop, loop_thread = asyncio.get_running_loop(), threading.get_ident()
        client.handler.create_socket_pair = lambda: (_Wakeup(loop, loop_thread),) * 2
        # The store's watches only pass the event to the loop, so they need no thread of their own.
        client.handler.dispatch_callback = lambda callback: callback.func(*callback.args)
        # A result whose handler is not running calls its callbacks in the thread that sets it.
        inline = SimpleNamespace(running=False)
        client.handler.async_result = lambda: result_type(inline)

    def _send_all(self, read_timeout_s: float, write_timeout_s: float) -> None:
        wakeup, queue = self._connection._read_sock, self._client._queue
        wakeup.clear()
        unsent: list[bytes] = []
        self._unsent = unsent
        try:
            for _ in range(len(queue)):
                self._send_one(read_timeout_s, write_timeout_s)
        finally:
            self._unsent = None
            if queue:
                wakeup.send(b"\0")
        self._write(b"".join(unsent), write_timeout_s)

    def _collect(self, message: bytes, timeout_s: float) -> None:
        if self._unsent is None:
            self._write(message, timeout_s)
        else:
            self._unsent.append(message)

    def _read_all(self, timeout_s: float) -> object:
        """Handle all responses that have arrived. Return kazoo's marker if the session closed."""
        self._reads_ahead = True
        try:
            while (closed := self._read_one(timeout_s)) is None and self._unread:
                pass
            return closed
        finally:
            self._reads_ahead = False
            self._unread.clear()

    def _take(self, size: int, timeout_s: float) -> bytes:
        unread = self._unread
        if self._reads_ahead:
            self._reads_ahead = False  # once, so that requests get their turn
            with self._connection._socket_error_handling(), suppress(*_WOULD_BLOCK):
                unread += self._connection._socket.recv(READ_BYTES)
        if len(unread) < size:
            unread += self._read(size - len(unread), timeout_s)
        taken = bytes(unread[:size])
        del unread[:size]
        return taken
