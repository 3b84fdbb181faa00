"""Queues and writes the outgoing frames of one gRPC stream."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from magnetar.runtime.clock import Clock
from magnetar.wire.multiplex import Substream
from serverlib.runtime.cycles import free_when_unused

Context = Any  # grpc.aio.ServicerContext[bytes, bytes], which the stubs cannot express
CALL_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")
MAX_PENDING_BYTES = 8 << 20
MIN_KEEP_ALIVE_MS = 50


def keep_alive_interval_ms(wanted_ms: int) -> int:
    """Return the keep-alive interval to use when a client requests `wanted_ms`.

    0 disables keep-alives.
    """
    return wanted_ms and max(wanted_ms, MIN_KEEP_ALIVE_MS)


async def repeat(clock: Clock, interval_ms: int, action: Callable[[], object]) -> None:
    """Call `action` every `interval_ms` milliseconds until cancelled.

    If `interval_ms` is 0, return at once.
    """
    while interval_ms:
        await clock.sleep(interval_ms / 1000)
        action()


class StreamWriter:
    """A queue of outgoing frames, which one task writes in order.

    The callback `drained` is called when the queue becomes empty, or when its size falls below
    `low_bytes`.
    """

    def __init__(
        self, context: Context, drained: Callable[[], None] = lambda: None, low_bytes: int = 0
    ) -> None:
        self._low_bytes = low_bytes
        self._has_capacity: asyncio.Event | None = None
        self._context = context
        self._substream: Substream | None = getattr(context, "substream", None)
        self._idle = True
        """Whether no frame is queued or being written."""
        self._drained = drained
        self._frames: deque[bytes | Callable[[], bytes]] = deque()
        self._wakeup = asyncio.Event()
        self._finished = False
        self._error: Exception | None = None
        self._keeping_alive: asyncio.Future[None] | None = None
        self.pending_bytes = 0
        self.on_pending: Callable[[int], None] | None = None
        """Called with each new value of `pending_bytes`."""

    def put(self, frame: bytes) -> None:
        """Queue a frame without waiting."""
        if substream := self.writable_substream():
            substream.put(frame)
            if len(frame) >= self._low_bytes > 0:  # the caller may have paused for this frame alone
                asyncio.get_running_loop().call_soon(self._drained)
            return
        self._frames.append(frame)
        self._add_pending(len(frame))
        self._idle = False
        self._wakeup.set()

    def _add_pending(self, size_bytes: int) -> None:
        self.pending_bytes += size_bytes
        if self.on_pending is not None:
            self.on_pending(self.pending_bytes)

    def writable_substream(self) -> Substream | None:
        """Return the multiplexed stream if a frame can go there at once, without the task."""
        stream = self._substream
        return stream if stream and self._idle and not self._finished and stream.writable else None

    def put_later(self, make: Callable[[], bytes]) -> None:
        """Queue a frame that `make` builds just before it is written."""
        self._frames.append(make)
        self._idle = False
        self._wakeup.set()

    def keep_alive(self, clock: Clock, wanted_ms: int, frame: Callable[[], bytes | None]) -> int:
        """Start sending keep-alive frames periodically, and return the interval in use, in ms.

        The function `frame` builds each keep-alive frame. A keep-alive is skipped if other frames
        are queued, or if `frame` returns None.
        """

        def send() -> None:
            if not self._frames and (sent := frame()) is not None:
                self.put(sent)

        interval_ms = keep_alive_interval_ms(wanted_ms)
        if interval_ms:
            self._keeping_alive = asyncio.ensure_future(repeat(clock, interval_ms, send))
        return interval_ms

    def finish(self, frame: bytes | None = None) -> None:
        """End the stream after the queued frames are written.

        If `frame` is given, it is written last.
        """
        if not self._finished:
            if frame is not None:
                self.put(frame)
            self._finished = True
            self._wakeup.set()

    def fail(self, error: Exception) -> None:
        """Write the queued frames, then make `run_beside` raise `error`."""
        if not self._finished:
            self._error = error
            self.finish()

    async def run_beside(self, reading: Coroutine[Any, Any, None]) -> None:
        """Write the queued frames while the coroutine `reading` runs, until the stream ends.

        Raises any error from `reading`, or the error that was passed to `fail`.
        """
        tasks = writing, reader = asyncio.ensure_future(self._run()), asyncio.ensure_future(reading)
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if reader.done():
                reader.result()
                await writing
            if self._error is not None:
                raise self._error
        finally:
            ended = [*tasks, self._keeping_alive] if self._keeping_alive else [*tasks]
            free_when_unused(self, *ended)
            for task in ended:
                task.cancel()
            await asyncio.gather(*ended, return_exceptions=True)

    async def _run(self) -> None:
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            while self._frames:
                frame = self._frames.popleft()
                if isinstance(frame, bytes):
                    await self._context.write(frame)
                    self._add_pending(-len(frame))
                    if self.pending_bytes < self._low_bytes:
                        self._drained()
                else:
                    await self._context.write(frame())
                del frame  # an idle stream must not keep its last frame
                if self._has_capacity is not None and not self.is_full:
                    self._has_capacity.set()
            if self._finished:
                return
            self._idle = True
            self._drained()

    @property
    def is_full(self) -> bool:
        """Whether too many bytes are queued. The caller should then stop reading requests."""
        return self.pending_bytes > MAX_PENDING_BYTES

    async def wait_for_capacity(self) -> None:
        """Wait until the queue is no longer full."""
        while self.is_full:
            self._has_capacity = asyncio.Event()
            await self._has_capacity.wait()
