"""Lets the producers and consumers of one broker share a Multiplex call.

A stream without credentials of its own has those of its call. After the credentials have changed,
new streams therefore use a new call. A call ends with its last stream, unless `keep_open` is set.

Relayed streams and Replicate streams have separate calls, which are told apart by a `Lane`.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextvars import Context
from copy import copy
from itertools import cycle
from typing import Any, Final, NamedTuple, NoReturn, override

from magnetar.errors import ConnectionFailed, InvalidFrame, MagnetarError
from magnetar.links.keep_alive import watching
from magnetar.links.renewals import Presented
from magnetar.links.stream import LinkLost, Stream
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_exception
from magnetar.wire.frames import decode_multiplex
from magnetar.wire.multiplex import CLIENT_FRAME_BYTES, MAX_STREAMS, Multiplexer, Substream

STREAMS_PER_CALL: Final = MAX_STREAMS // 4
"""Well below the broker's limit, because the broker applies a frame's opens before its closes."""
MAX_STREAM_ID: Final = 2**31 - 1
RELAY_CALLS: Final = 4
"""The calls for relayed streams to one address, which a load balancer can spread.

Each has its own window, so many more would together fill a slow link.
"""

_log = logging.getLogger(__name__)


class Lane(NamedTuple):
    """Identifies the streams that may share a call."""

    address: str
    is_paced: bool
    relay_number: int = 0


class MultiplexedStream(Stream):
    """A stream that shares its gRPC call with other streams."""

    def __init__(self, call: _Call, substream: Substream) -> None:
        super().__init__(call, call.stream.address, call.stream._channel)
        self.substream = substream
        self._of_call = call.stream
        self._call_frames_at_opening = call.stream.frames_read

    @property
    @override
    def broker_was_heard(self) -> bool:
        return bool(self._call.stream.frames_read != self._call_frames_at_opening)

    @override
    def frames_of_call(self) -> int:
        return self._of_call.frames_read

    @property
    @override
    def broker_waited_s(self) -> float:
        return self.substream.peer_waited_s

    @property
    def round_trip_s(self) -> float:
        """How long the broker took to answer the first frame of the call."""
        return float(self._call.round_trip_s)

    @override
    async def write(self, frame: bytes) -> None:
        await self.substream.write(frame)

    @override
    async def read(self) -> bytes:
        try:
            frame = await self.substream.__anext__()
        except StopAsyncIteration:
            raise self._call.error() from None
        self.frames_read += 1
        return frame

    @override
    async def read_forever(self, handle: Callable[[bytes], None]) -> NoReturn:
        def handler(frame: bytes) -> bool:
            self.frames_read += 1
            handle(frame)
            return True

        self.substream.set_handler(handler)
        await super().read_forever(handle)

    @override
    def close(self) -> None:
        if not self.broker_was_heard:
            self._call.responsive = False
        self.substream.cancel()


class _Call:
    """One Multiplex call, with its tasks for reading, writing and keep-alives."""

    def __init__(
        self, calls: MultiplexedCalls, lane: Lane, stream: Stream, presented: Presented
    ) -> None:
        self._calls = calls
        self.lane = lane
        self._began_s = calls.clock.monotonic_s()
        self.round_trip_s = 0.0
        self.stream = stream
        self.presented = presented
        self.responsive = True
        """False once a stream was closed without any frame from the broker since it was opened."""
        self.multiplexer = Multiplexer(CLIENT_FRAME_BYTES)
        self.multiplexer.next_frame().keep_alive_ms = calls.keep_alive_ms
        self.multiplexer.next_frame().is_paced = lane.is_paced
        self._last_stream_id = 0
        self._error: MagnetarError | None = None
        self._tasks: list[asyncio.Task[NoReturn]] = []
        self._start(self._read())
        self._start(self.multiplexer.send_forever(self._write))

    @property
    def accepts_streams(self) -> bool:
        return (
            self.responsive
            and not self.stream.ended
            and len(self.multiplexer.streams) < STREAMS_PER_CALL
            and self._last_stream_id < MAX_STREAM_ID
        )

    def open(self, opening: pb.OpenStream, first_frame: bytes) -> MultiplexedStream:
        self._last_stream_id += 1
        substream = self.multiplexer.add(self._last_stream_id)
        substream.add_done_callback(self._end_if_unused)
        opening.stream_id = substream.stream_id
        opening.accepts_window_reduction = True
        self.multiplexer.next_frame().open.append(opening)
        substream.put(first_frame)
        return MultiplexedStream(self, substream)

    def error(self) -> MagnetarError:
        """Return a new exception that says why a stream of this call has ended."""
        return copy(self._error) or LinkLost(f"{self.stream.address}: the stream has ended")

    def end(self, error: MagnetarError) -> None:
        if self._error is None:
            self._error = error
            self._calls.ended(self)
            self.multiplexer.end()
            self.stream.close()
            for task in self._tasks:
                task.cancel()

    def _end_if_unused(self, _substream: Substream) -> None:
        if not self.multiplexer.streams and not self._calls.keeps(self):
            self.end(LinkLost(f"{self.stream.address}: the stream has ended"))

    def _start(self, work: Coroutine[Any, Any, NoReturn]) -> None:
        # The call outlives the request that started it, so it must not inherit its context.
        task = asyncio.get_running_loop().create_task(
            work, name=f"magnetar streams to {self.stream.address}", context=Context()
        )
        self._tasks.append(task)
        self._calls.tasks.add(task)
        task.add_done_callback(self._task_ended)

    def _task_ended(self, task: asyncio.Task[NoReturn]) -> None:
        self._calls.tasks.discard(task)
        address = self.stream.address
        match error := None if task.cancelled() else task.exception():
            case None:
                self.end(LinkLost(f"{address}: the stream was cancelled"))
            case InvalidFrame():
                self.end(ConnectionFailed(f"{address}: {error}; reconnecting"))
            case MagnetarError():
                self.end(error)
            case _:
                _log.error("the streams to %s failed", address, exc_info=error)
                self.end(LinkLost(f"{address}: the stream failed: {error!r}"))

    async def _write(self, frame: bytes) -> None:
        try:
            await self.stream.write(frame)
        except MagnetarError:
            # The reader reports the end of the call, with its cause and after the last frames.
            await self.multiplexer.create_future()

    async def _read(self) -> NoReturn:
        while True:
            self._receive(await self.stream.read())

    def _receive(self, encoded: bytes) -> None:
        first = self.stream.frames_read == 1
        if not first and self.multiplexer.deliver_single(encoded):
            return
        frame, payloads = decode_multiplex(encoded)
        if frame.HasField("error"):
            raise to_exception(frame.error)
        if first:
            self.round_trip_s = self._calls.clock.monotonic_s() - self._began_s
            if frame.is_paced:
                self.multiplexer.start_pacing(self._calls.clock)
            for watchdog in watching(
                self.stream, self._calls.clock, frame.keep_alive_ms, self._send_keep_alive
            ):
                self._start(watchdog)
        self.multiplexer.deliver(frame, payloads)

    def _send_keep_alive(self) -> None:
        self.multiplexer.next_frame()


class MultiplexedCalls:
    """The Multiplex calls of one client."""

    def __init__(self, clock: Clock, keep_alive_ms: int, *, keep_open: bool = False) -> None:
        self._keep_open = keep_open
        self.clock = clock
        self.keep_alive_ms = keep_alive_ms
        self.tasks: set[asyncio.Task[NoReturn]] = set()
        self._newest: dict[Lane, _Call] = {}
        self._relay_numbers = cycle(range(1, RELAY_CALLS + 1))

    def relay_lane(self, address: str) -> Lane:
        """Return the lane for the next relayed stream."""
        return Lane(address, is_paced=True, relay_number=next(self._relay_numbers))

    def open(
        self,
        lane: Lane,
        presented: Presented,
        start_call: Callable[[], Stream],
        opening: pb.OpenStream,
        first_frame: bytes,
    ) -> MultiplexedStream:
        """Open a stream. If no call of the lane can take it, use `start_call` for a new one."""
        call = self._newest.get(lane)
        if call is None or call.presented != presented or not call.accepts_streams:
            call = self._newest[lane] = _Call(self, lane, start_call(), presented)
        return call.open(opening, first_frame)

    def retire(self, address: str) -> None:
        """Use a new call for further streams to the address, unless calls are kept open."""
        if not self._keep_open:
            for lane in [lane for lane in self._newest if lane.address == address]:
                del self._newest[lane]

    def keeps(self, call: _Call) -> bool:
        """Return whether a call without streams stays open."""
        is_newest = self._newest.get(call.lane) is call
        return self._keep_open and is_newest and call.accepts_streams

    def ended(self, call: _Call) -> None:
        """Stop using a call for new streams."""
        if self._newest.get(call.lane) is call:
            del self._newest[call.lane]

    async def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
