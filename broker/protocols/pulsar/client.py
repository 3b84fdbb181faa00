"""What the sessions of one connection share: responses, tasks and flow control."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final

from broker.protocols.handler import HandlerContext
from broker.protocols.pulsar.errors import error_fields
from broker.protocols.pulsar.frames import encode
from broker.protocols.tcp_port import UnsentBytes, WriteBuffer, listener_of, register
from magnetar.errors import InvalidArgument
from metadata.brokers import PULSAR

NO_REQUEST: Final = (1 << 64) - 1
"""The request id of a command that the broker sends on its own."""
MAX_UNSENT_BYTES: Final = 256 << 20
"""A client that leaves this much more than `consumer_backlog_bytes` unread is disconnected."""

_log = logging.getLogger(__name__)

Work = Coroutine[Any, Any, None]


class PulsarClient:
    """The broker's end of a connection. Frames from one turn of the event loop share a write."""

    def __init__(self, context: HandlerContext, transport: asyncio.Transport) -> None:
        self.context = context
        self.broker = broker = context.broker
        self.limits = broker.settings.pulsar
        self.connection = register(broker, PULSAR, transport, self)
        self.address = self.connection.address
        self.listener = listener_of(broker, transport)
        """The named listener of lookups that name none."""
        self.max_message_bytes = 0
        self.version = ""
        self.java_version: tuple[int, ...] = ()
        """Empty unless it is Java's client."""
        self.is_go_client = False
        """Go's client hangs up at `end_of_topic`, and forgets a producer at most `send_error`s."""
        self.is_cpp_client = False
        """The C++ client, which Python's wraps, fails a batch only after a checksum error, and
        its chunks only when their producer cannot open again.
        """
        self.streams = 0
        """The number of producers and consumers, including those that are opening."""
        self.is_closed = False
        self._was_full = False
        self.on_drained: Callable[[], None] = lambda: None
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._backlog_limit = broker.settings.limits.consumer_backlog_bytes
        self._frames = WriteBuffer(self._send)
        self.write = self._frames.write
        self._tasks: set[asyncio.Task[None]] = set()
        self.unsent = UnsentBytes(broker, transport)
        self._requests = 0
        self._pauses: set[str] = set()
        transport.set_write_buffer_limits(self._backlog_limit // 4)

    # --- writing

    def send(self, name: str, **fields: Any) -> None:
        """Write a command, given its field in `Command`."""
        self.write(encode(name, **fields))

    def backlog_bytes(self) -> int:
        """Return the size by which dispatch decides whether to pause.

        A full connection stays so until it has drained. Otherwise one busy consumer could keep
        refilling it, and the others would never be resumed.
        """
        size_bytes = self.unsent_bytes()
        if size_bytes >= self._backlog_limit:
            self._was_full = True
        if self._was_full or (self.unsent.is_counted and self.unsent.is_full):
            return self._backlog_limit
        return size_bytes

    def drained(self) -> None:
        """Resume delivery, because the socket has room."""
        self._was_full = False
        self.on_drained()

    @property
    def is_full(self) -> bool:
        """Whether deliveries must wait until the socket has taken more."""
        return self.backlog_bytes() >= self._backlog_limit

    def unsent_bytes(self) -> int:
        """Return the number of bytes that were written but have not reached the socket."""
        return self._frames.size_bytes + (
            0 if self.is_closed else self._transport.get_write_buffer_size()
        )

    def _send(self, data: bytes) -> None:
        before_bytes = self.unsent_bytes() + len(data)
        if self.is_closed or self._transport.is_closing():
            return
        self._transport.write(data)
        if after_bytes := self.unsent_bytes():
            self.unsent.count(next(iter(self.connection.uses), ""))
        if after_bytes > self._backlog_limit + MAX_UNSENT_BYTES:
            self.abort("it does not read its responses")
        elif after_bytes <= self._backlog_limit // 4 < before_bytes:
            self.drained()

    # --- reading

    @property
    def is_paused(self) -> bool:
        """Whether reading from the client is paused."""
        return bool(self._pauses)

    def set_paused(self, reason: str, paused: bool) -> None:
        """Stop reading from the client while there is any reason."""
        was_paused = self.is_paused
        (self._pauses.add if paused else self._pauses.discard)(reason)
        if was_paused != self.is_paused and not self._transport.is_closing():
            (self._transport.resume_reading if was_paused else self._transport.pause_reading)()

    # --- requests

    def request(
        self, request_id: int, work: Work, response: str = "error", **failed: Any
    ) -> asyncio.Task[None]:
        """Run a request. If it fails, send the command `response` with the error and `failed`."""

        def ended(task: asyncio.Task[None]) -> None:
            self._count_request(-1)
            if not task.cancelled() and isinstance(error := task.exception(), Exception):
                self.send(response, request_id=request_id, **error_fields(error), **failed)

        self._count_request(1)
        task = self.spawn(work)
        task.add_done_callback(ended)
        return task

    def exempt_from_limit(self, task: asyncio.Task[None]) -> None:
        """Stop counting a request that may wait without end, so that the client is still read."""
        self._count_request(-1)
        task.add_done_callback(lambda _task: self._count_request(1))

    def _count_request(self, change: int) -> None:
        self._requests += change
        self.set_paused("requests", self._requests >= self.limits.max_requests)

    def spawn(self, work: Work) -> asyncio.Task[None]:
        """Start a task that is cancelled when the connection ends."""
        task = self._loop.create_task(work, name=f"Pulsar client {self.address}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def check_stream_limit(self) -> None:
        """Raise InvalidArgument if the connection has too many producers and consumers."""
        if self.streams > self.limits.max_streams:
            raise InvalidArgument(
                f"limit of producers and consumers reached ({self.limits.max_streams:,} per"
                " connection; setting pulsar.max_streams)"
            )

    # --- ending

    def close(self) -> None:
        """Send what was written, and close the connection."""
        self.on_drained = lambda: None
        self._frames.flush()
        self._transport.close()

    def end(self, error: Exception) -> None:
        """Send an error that belongs to no request, and close the connection."""
        self.send("error", request_id=NO_REQUEST, **error_fields(error))
        self.close()

    def abort(self, reason: str = "") -> None:
        """Drop the connection without sending what was written. Log the reason, if any."""
        if reason:
            _log.info("closing the connection of Pulsar client %s: %s", self.address, reason)
        self._transport.abort()

    def closed(self) -> None:
        """Cancel all tasks, because the connection has ended."""
        self.is_closed = True
        self.unsent.clear()
        self.broker.connections.remove(self.connection)
        for task in self._tasks:
            task.cancel()
