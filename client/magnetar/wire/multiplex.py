"""Many streams in one gRPC call, as both the client and the broker handle them.

Whatever the streams write while the previous frame is being sent leaves in one `MultiplexFrame`.
Each stream has its own window, so a stream whose reader has paused holds up no other. This module
does no I/O: the caller passes received frames to `deliver`, and a write function to `send_forever`.

In a paced call, payloads that exceed the call's window are held, and leave in parts.
"""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import copy_context
from functools import partial
from typing import Final, NoReturn

from magnetar.concurrency.waiters import Waiters
from magnetar.errors import InvalidFrame
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.frames import decode_single, encode_multiplex, encode_single
from magnetar.wire.link_window import MIN_PART_BYTES
from magnetar.wire.options import MAX_FRAME_BYTES
from magnetar.wire.pacing import (
    PAYLOAD_OVERHEAD_BYTES,
    SMALL_PAYLOAD_BYTES,
    HeldPayloads,
    SendWindow,
)
from magnetar.wire.shared_payloads import MAX_SHARED_BYTES, SharedPayloads, unshared
from magnetar.wire.stream_runs import ids_in, runs_of

MAX_STREAMS: Final = 16_384
WINDOW_BYTES: Final = 4 << 20
MIN_WINDOW_BYTES: Final = 128 << 10
WINDOW_UPDATE_BYTES: Final = WINDOW_BYTES // 8
FRAME_BYTES: Final = 256 << 10
"""The max size of the payloads in one frame. A larger payload gets a frame of its own.

With 1 MiB, a broker needed more CPU to send a backlog than with a call per stream.
"""
CLIENT_FRAME_BYTES: Final = 1 << 20
"""The size to which a client's frames grow if it has several streams.

With `FRAME_BYTES`, twelve busy producers published a fifth less than with a call each.
"""
FRAME_PAYLOADS: Final = 48
"""A frame holds this many payloads, or one for every second stream if that is more.

If all pending batches travelled in one frame, the client, broker and bookies would work in turn.
Each further frame, however, costs a commit at every bookie.
"""
MAX_FRAME_PAYLOADS: Final = 128


class Substream:
    """One stream in a Multiplex call. It has at most one reading and one writing task."""

    __slots__ = (
        "_changes",
        "_done_callbacks",
        "_handler",
        "_headers",
        "_is_dropping",
        "_last_frame",
        "_multiplexer",
        "_read_bytes",
        "_reader",
        "_receive_window",
        "_received",
        "_send_window",
        "_window_bytes",
        "ended",
        "keep",
        "parts",
        "peer_waited_s",
        "stream_id",
        "waited_s",
        "wanted_window",
    )

    def __init__(self, multiplexer: Multiplexer, stream_id: int) -> None:
        self._multiplexer = multiplexer
        self.stream_id = stream_id
        self.ended = False
        self.waited_s = 0.0
        """How long this stream's payloads were held, counted up to the latest receipt."""
        self.peer_waited_s = 0.0
        """How long the peer has held this stream's payloads, as far as it has reported."""
        self.parts: bytearray | None = None
        """What has arrived of an unfinished payload."""
        self._received: deque[bytes] = deque()
        self._reader: asyncio.Future[None] | None = None
        self._handler: Callable[[bytes], bool] | None = None
        self.keep: Callable[[int], bool] | None = None
        """Called with the size of each payload that has to wait for the reader.

        If it returns False, that payload and all later ones are dropped. The reader then sees the
        end of the stream, but the peer only runs out of window.
        """
        self._is_dropping = False
        self.wanted_window: Callable[[], int] | None = None
        """Called at each window update. It returns how much the peer may send ahead from now on."""
        self._window_bytes = WINDOW_BYTES
        """The size that the peer's window would have if all its payloads were read."""
        self._send_window = self._receive_window = WINDOW_BYTES
        self._last_frame = 0
        """The number of the frame that has this stream's latest payload."""
        self._read_bytes = 0
        """The bytes that were read since the last window update."""
        self._headers: Mapping[str, str] | None = None
        self._changes = Waiters()
        self._done_callbacks: list[Callable[[Substream], object]] = []

    async def write(self, payload: bytes) -> None:
        """Queue a payload. Waits while the window is used up, or the call's queue is full.

        After the stream has ended, the payload is dropped. The reader learns of the end, but only
        after the last payloads, which may hold receipts.
        """
        multiplexer = self._multiplexer
        while self._send_window <= 0 and not self.ended:
            await self._changes.wait()
        if self.ended:
            return
        # Receipts, acknowledgements and openings must not wait for the turns of all busy streams.
        passes = len(payload) <= SMALL_PAYLOAD_BYTES and self._last_frame <= multiplexer.sent_frames
        if not multiplexer.is_full or (passes and not multiplexer.holds(self.stream_id)):
            self.put(payload)
        else:
            await multiplexer.put_in_turn(self, payload)

    async def write_shared(self, payload: bytes, *, is_shared: bool) -> None:
        """Like `write`, but a payload that `is_shared` waits a moment for equal ones of others.

        A stream that uses this must not use `write` too, and its peer must know shared payloads.
        """
        may_share = self._send_window > 0 and not self.ended and len(payload) <= MAX_SHARED_BYTES
        if is_shared and may_share:
            self._send_window -= len(payload) + PAYLOAD_OVERHEAD_BYTES
            self._multiplexer.put_shared(self.stream_id, payload)
            return
        self._multiplexer.flush_shared(self.stream_id)
        await self.write(payload)
        self._multiplexer.end_frame_after_part()

    @property
    def has_written(self) -> bool:
        return self._last_frame > 0

    @property
    def writable(self) -> bool:
        """Whether a payload may be queued with `put`, without waiting."""
        return self._send_window > 0 and not self.ended and not self._multiplexer.is_full

    def put(self, payload: bytes) -> None:
        """Queue a payload without checking the window or the call's queue."""
        self._send_window -= len(payload) + PAYLOAD_OVERHEAD_BYTES
        self._last_frame = self._multiplexer.put(self.stream_id, payload)

    def call_before_sending(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, just before the call takes its next frame. It must not raise.

        A callback that puts a payload saves a turn of the loop, compared with a task that writes.
        """
        self._multiplexer.call_before_sending(callback)

    def __aiter__(self) -> Substream:
        return self

    async def __anext__(self) -> bytes:
        while not self._received:
            if self.ended or self._is_dropping:
                raise StopAsyncIteration
            self._reader = reader = self._multiplexer.create_future()
            await reader
        payload = self._received.popleft()
        self._count_as_read(payload)
        return payload

    def set_handler(self, handler: Callable[[bytes], bool]) -> None:
        """Offer payloads to `handler` whenever the reading task is waiting, instead of waking it.

        The task gets a payload for which the handler returns False, and any error that it raises.
        """
        run: Callable[..., bool] = copy_context().run
        self._handler = partial(run, handler)

    def _count_as_read(self, payload: bytes) -> None:
        self._read_bytes += len(payload) + PAYLOAD_OVERHEAD_BYTES
        if self._read_bytes >= WINDOW_UPDATE_BYTES or 2 * self._read_bytes >= self._window_bytes:
            self._update_window()

    def _update_window(self) -> None:
        if self.ended or self._is_dropping:
            return
        wanted_bytes = WINDOW_BYTES if self.wanted_window is None else self.wanted_window()
        self._window_bytes -= self._read_bytes
        self._read_bytes = 0
        if (added_bytes := wanted_bytes - self._window_bytes) > 0:
            self._multiplexer.next_frame().window_updates[self.stream_id] += added_bytes
            self._receive_window += added_bytes
            self._window_bytes = wanted_bytes

    def reduce_window(self) -> None:
        """Let the peer of a new stream begin with `MIN_WINDOW_BYTES`. It must support this."""
        self._window_bytes = MIN_WINDOW_BYTES
        reductions = self._multiplexer.next_frame().window_reductions
        reductions[self.stream_id] = WINDOW_BYTES - MIN_WINDOW_BYTES

    def close(self) -> None:
        """End the stream after the queued payloads, and discard the unread ones."""
        self._received.clear()
        if not self.ended:
            self._multiplexer.flush_shared(self.stream_id)
            self._multiplexer.put_close(self.stream_id)
            self.end()

    def cancel(self) -> None:
        """Like `close`, but discard the payloads that a paced call still holds."""
        self._multiplexer.discard_held(self.stream_id)
        self.close()

    # The methods of a gRPC call that `magnetar.links.renewals` uses.

    async def initial_metadata(self) -> tuple[tuple[str, str], ...]:
        """Wait for the peer's headers. They are empty if the stream ends without any."""
        while self._headers is None and not self.ended:
            await self._changes.wait()
        return tuple((self._headers or {}).items())

    def done(self) -> bool:
        return self.ended

    def add_done_callback(self, callback: Callable[[Substream], object]) -> None:
        self._done_callbacks.append(callback)

    # Events from the peer.

    def receive(self, payload: bytes) -> None:
        """Pass a payload from the peer to the reader. Raises InvalidFrame beyond the window."""
        if self._receive_window <= 0:
            raise InvalidFrame(
                f"stream {self.stream_id} exceeded its window; wait for a window update before"
                " sending more"
            )
        if self.parts is not None:
            payload = b"".join((self.parts, payload))
            self.parts = None
        self._receive_window -= len(payload) + PAYLOAD_OVERHEAD_BYTES
        if self._handler and (reader := self._reader) and not reader.done():
            try:
                if self._handler(payload):
                    self._count_as_read(payload)
                    return
            except BaseException as error:  # even SystemExit must end only this stream
                if not reader.done():
                    reader.set_exception(error)
                return
        if self.keep is not None and not self.keep(len(payload)):
            self._is_dropping = True
        if not self._is_dropping:
            self._received.append(payload)
        if self._headers is None:
            self.receive_headers({})
        self._wake_reader()

    def receive_part(self, part: bytes) -> None:
        """Keep a part of a payload. Raises InvalidFrame if the payload is too large."""
        if self.parts is None:
            self.parts = bytearray()
        if len(self.parts) + len(part) > MAX_FRAME_BYTES:
            raise InvalidFrame(
                f"stream {self.stream_id} sent over {MAX_FRAME_BYTES:,} bytes in parts; send"
                " smaller payloads"
            )
        self.parts += part

    def receive_headers(self, headers: Mapping[str, str]) -> None:
        self._headers = headers
        self._changes.wake()

    def grow_window(self, size_bytes: int) -> None:
        """Apply the peer's window update, and wake a waiting writer."""
        self._send_window += size_bytes
        self._changes.wake()

    def end(self) -> None:
        """End the stream without notifying the peer. Unread payloads can still be read."""
        self.ended, self._handler = True, None
        self.keep = self.wanted_window = self.parts = None
        self._multiplexer.remove(self)
        self._wake_reader()
        self._changes.wake()
        for callback in self._done_callbacks:
            callback(self)
        self._done_callbacks.clear()

    def _wake_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None and not reader.done():
            reader.set_result(None)


class _QueuedFrame:
    __slots__ = ("frame", "is_ended", "payloads", "size_bytes", "stream_ids")

    def __init__(self) -> None:
        self.frame: pb.MultiplexFrame | None = None
        self.stream_ids: list[int] = []
        self.payloads: list[bytes] = []
        self.size_bytes = 0
        self.is_ended = False

    def fields(self) -> pb.MultiplexFrame:
        if self.frame is None:
            self.frame = pb.MultiplexFrame()
        return self.frame

    def encode(self) -> bytes:
        if self.frame is None and len(self.payloads) == 1:
            return encode_single(self.stream_ids[0], self.payloads[0])
        frame = self.frame or pb.MultiplexFrame()
        frame.stream_ids.extend(self.stream_ids)
        return encode_multiplex(frame, self.payloads)


class Multiplexer:
    """The open streams and the unsent frames of one side of a Multiplex call.

    While more than a full frame is queued, writers wait and take turns. Only one small payload
    per stream may pass them.
    """

    def __init__(self, max_frame_bytes: int = FRAME_BYTES) -> None:
        self._max_frame_bytes = max_frame_bytes
        self._frame_bytes = FRAME_BYTES
        self._frame_payloads = FRAME_PAYLOADS
        self.streams: dict[int, Substream] = {}
        self.create_future = asyncio.get_running_loop().create_future
        self._queue: deque[_QueuedFrame] = deque()
        self.queued_bytes = 0
        """The size of the queued frames and of the held payloads."""
        self.sent_frames = 0
        """The number of frames that have left the queue."""
        self._waiting: dict[Substream, tuple[bytes, asyncio.Future[None]]] = {}
        self._sender: asyncio.Future[None] | None = None
        """The future on which `send_forever` waits, or None while it has frames to write."""
        self._flushes = Waiters()
        self._before_sending: deque[Callable[[], None]] = deque()
        self._shared: SharedPayloads | None = None
        self._window: SendWindow | None = None
        self._room_bytes = math.inf
        """The size up to which payloads are queued and not held. It is 0 while any is held."""
        self._held = HeldPayloads()
        self._held_since_s = 0.0
        self._closing: set[int] = set()
        """The closed streams that still have held payloads."""
        self._unfinished: Substream | None = None
        """The stream that received the latest part."""

    def start_pacing(self, clock: Clock) -> None:
        """Limit the bytes in flight from now on. The peer must have agreed."""
        self._window = SendWindow(clock)
        self._room_bytes = self._window.room_bytes

    def put_shared(self, stream_id: int, payload: bytes) -> None:
        if self._shared is None:
            self._shared = SharedPayloads(self._queue_shared)
        self._shared.add(stream_id, payload)

    def flush_shared(self, stream_id: int) -> None:
        """Queue the shared payloads now, if one of them is this stream's."""
        if self._shared is not None and stream_id in self._shared:
            self._shared.flush()

    def end_frame_after_part(self) -> None:
        """Keep the parts of a paced sender in frames of their own, which arrive one by one."""
        if self._queue and self._queue[-1].size_bytes >= MIN_PART_BYTES:
            self._queue[-1].is_ended = True

    def _queue_shared(self, payloads: list[pb.SharedPayload]) -> None:
        """Begin a frame, because they must follow the streams' payloads in the last one."""
        self._queue_frame().frame = pb.MultiplexFrame(shared_payloads=payloads)

    def add(self, stream_id: int) -> Substream:
        """Add a stream. Raises InvalidFrame if the id is in use, or too many streams are open."""
        if stream_id in self.streams:
            raise InvalidFrame(f"stream {stream_id} is already open; use a new stream id")
        if len(self.streams) >= MAX_STREAMS:
            raise InvalidFrame(
                f"too many streams in one Multiplex call: the limit is {MAX_STREAMS:,}; start"
                " another call"
            )
        stream = self.streams[stream_id] = Substream(self, stream_id)
        self._frame_bytes = min(len(self.streams) * FRAME_BYTES, self._max_frame_bytes)
        half = (len(self.streams) + 1) // 2
        self._frame_payloads = min(max(half, FRAME_PAYLOADS), MAX_FRAME_PAYLOADS)
        return stream

    def remove(self, stream: Substream) -> None:
        """Forget a stream, and wake its writer if that waits for room in the queue."""
        del self.streams[stream.stream_id]
        if (waiting := self._waiting.pop(stream, None)) and not waiting[1].done():
            waiting[1].set_result(None)

    def next_frame(self) -> pb.MultiplexFrame:
        """Return the newest queued frame, for setting fields. If there is none, queue an empty one.

        Calling this and setting nothing sends a keep-alive.
        """
        return (self._queue[-1] if self._queue else self._queue_frame()).fields()

    @property
    def is_full(self) -> bool:
        """Whether a writer must wait for room in the queue of outgoing frames."""
        return self.queued_bytes > self._frame_bytes or bool(self._waiting)

    def put(self, stream_id: int, payload: bytes) -> int:
        """Queue a payload, and return the number of its frame, counting from 1."""
        size_bytes = len(payload) + PAYLOAD_OVERHEAD_BYTES
        if self.queued_bytes + size_bytes > self._room_bytes:
            self._hold(stream_id, payload)
            return self.sent_frames
        last = self._queue[-1] if self._queue else self._queue_frame()
        if (count := len(last.payloads)) and (
            count >= self._frame_payloads
            or last.is_ended
            or last.size_bytes + size_bytes > self._frame_bytes
        ):
            last = self._queue_frame()
        last.stream_ids.append(stream_id)
        last.payloads.append(payload)
        last.size_bytes += size_bytes
        self.queued_bytes += size_bytes
        return self.sent_frames + len(self._queue)

    def put_close(self, stream_id: int) -> None:
        """Tell the peer that a stream has ended, after its last payload."""
        if self.holds(stream_id):
            self._closing.add(stream_id)
        else:
            self.next_frame().close.append(stream_id)

    def holds(self, stream_id: int) -> bool:
        """Return whether a payload of the stream waits for the window of a paced call."""
        return stream_id in self._held.streams

    def discard_held(self, stream_id: int) -> None:
        if self.holds(stream_id):
            self.queued_bytes -= self._held.size_bytes
            self._held.discard(stream_id)
            self.queued_bytes += self._held.size_bytes
            self._closing.discard(stream_id)
            self._queue_frame()  # the last one may end with a part, which no payload may follow

    def _hold(self, stream_id: int, payload: bytes) -> None:
        assert self._window is not None
        if not self._held.streams:
            self._held_since_s = self._window.clock.monotonic_s()
        self._held.add(stream_id, payload)
        self.queued_bytes += len(payload) + PAYLOAD_OVERHEAD_BYTES
        self._release(self._window)

    def _release(self, window: SendWindow) -> None:
        """Queue what the window allows, in a few frames, because each has a fixed cost."""
        held = self._held
        while held.streams:
            room_bytes = window.room_bytes - self.queued_bytes + held.size_bytes
            if room_bytes < window.size_bytes // 4:
                if window.unrequested_bytes:
                    self.next_frame()  # it will ask for a receipt
                break
            self._queue_held(min(room_bytes, window.size_bytes // 2, self._frame_bytes))
        self._room_bytes = 0 if held.streams else window.room_bytes

    def _queue_held(self, limit_bytes: int) -> None:
        queued = self._queue_frame()
        held_bytes = self._held.size_bytes
        for stream_id, data, is_unfinished in self._held.take(limit_bytes):
            queued.stream_ids.append(stream_id)
            queued.payloads.append(data)
            if is_unfinished:
                queued.fields().is_unfinished = True
            elif stream_id in self._closing and not self.holds(stream_id):
                self._closing.remove(stream_id)
                queued.fields().close.append(stream_id)
        queued.size_bytes = held_bytes - self._held.size_bytes

    def _count_sent(self, window: SendWindow, queued: _QueuedFrame) -> None:
        holds_more = bool(self._held.streams)
        if window.sent(queued.size_bytes, holds_more=holds_more):
            queued.fields().wants_receipt = True
        self._room_bytes = 0 if holds_more else window.room_bytes

    def _apply_receipts(self, window: SendWindow, receipts: int) -> None:
        window.confirmed(receipts)
        if not self._held.streams:
            self._release(window)
            return
        waited_s = window.clock.monotonic_s() - self._held_since_s
        self._held_since_s += waited_s
        waiting = {*self._held.streams, *(stream.stream_id for stream in self._waiting)}
        for stream_id in waiting:
            if stream := self.streams.get(stream_id):
                stream.waited_s += waited_s
        if waited_ms := int(waited_s * 1000):
            frame = self.next_frame()
            frame.waited_ms += waited_ms
            frame.waited_runs[:] = runs_of(waiting)
        self._release(window)

    def call_before_sending(self, callback: Callable[[], None]) -> None:
        """See `Substream.call_before_sending`."""
        self._before_sending.append(callback)
        if self._sender is not None:
            self._wake_sender()

    async def put_in_turn(self, stream: Substream, payload: bytes) -> None:
        """Wait behind the other writers until the payload is queued, or the stream has ended."""
        queued = self.create_future()
        self._waiting[stream] = payload, queued
        await queued

    def _admit_waiting(self) -> None:
        """Queue the payloads that fit, and at least one, so that small ones cannot starve them."""
        if self._held.in_order and self.queued_bytes > self._frame_bytes:
            return
        while self._waiting:
            stream = next(iter(self._waiting))
            payload, queued = self._waiting.pop(stream)
            if not queued.done():
                stream.put(payload)
                queued.set_result(None)
                if self.queued_bytes > self._frame_bytes:
                    return

    async def flushed(self) -> None:
        """Wait until all queued frames are written."""
        while self._sender is None:
            await self._flushes.wait()

    async def send_forever(self, write: Callable[[bytes], Awaitable[None]]) -> NoReturn:
        """Pass the queued frames to `write` in order, until it raises or the task is cancelled."""
        while True:
            while self._before_sending:
                self._before_sending.popleft()()
            if not self._queue:
                self._sender = sender = self.create_future()
                self._flushes.wake()
                await sender
                continue
            queued = self._queue.popleft()
            self.queued_bytes -= queued.size_bytes
            self.sent_frames += 1
            if self._window is not None:
                self._count_sent(self._window, queued)
            self._admit_waiting()
            encoded = queued.encode()
            del queued
            await write(encoded)
            del encoded  # an idle call must not keep its last frame

    def deliver_single(self, encoded: bytes) -> bool:
        """Deliver a frame and return True if it has only one payload, as in a lightly used call."""
        if (single := decode_single(encoded)) is None:
            return False
        if stream := self.streams.get(single[0]):
            stream.receive(single[1])
        return True

    def deliver(self, frame: pb.MultiplexFrame, payloads: Sequence[bytes]) -> None:
        """Pass a received frame to the streams, except for its field `open`.

        Raises InvalidFrame if the peer has exceeded a window, or has broken a rule of pacing.
        """
        streams = self.streams
        stream_ids = frame.stream_ids[:]
        continued = None
        if self._window is not None:
            if frame.wants_receipt:
                self.next_frame().receipts += 1
            if frame.receipts:
                self._apply_receipts(self._window, frame.receipts)
            if frame.waited_ms:
                for stream_id in ids_in(frame.waited_runs[:], MAX_STREAMS):
                    if stream := streams.get(stream_id):
                        stream.peer_waited_s += frame.waited_ms / 1000
        if frame.is_unfinished and payloads:
            continued = stream_ids.pop(), payloads[-1]
            payloads = payloads[:-1]
        if frame.window_reductions:
            for stream_id, size_bytes in frame.window_reductions.items():
                if stream := streams.get(stream_id):
                    stream.grow_window(-size_bytes)
        for sent in frame.headers:
            if stream := streams.get(sent.stream_id):
                stream.receive_headers(dict(sent.headers))
        for stream_id in frame.window_updates:
            if stream := streams.get(stream_id):
                stream.grow_window(frame.window_updates[stream_id])
        if frame.shared_payloads:
            for stream_id, payload in unshared(frame.shared_payloads, MAX_STREAMS):
                if stream := streams.get(stream_id):
                    stream.receive(payload)
        for stream_id, payload in zip(stream_ids, payloads, strict=True):
            if stream := streams.get(stream_id):
                stream.receive(payload)
        for stream_id in frame.close:
            self.discard_held(stream_id)
            if stream := streams.get(stream_id):
                stream.end()
        if continued is not None and (stream := streams.get(continued[0])):
            self._deliver_part(stream, continued[1])

    def _deliver_part(self, stream: Substream, part: bytes) -> None:
        other = self._unfinished
        if other is not None and other is not stream and other.parts is not None:
            raise InvalidFrame(
                f"stream {stream.stream_id} sent a part while stream {other.stream_id} has an"
                " unfinished payload; finish that one first"
            )
        self._unfinished = stream
        stream.receive_part(part)

    def end(self) -> None:
        """End all streams, because the call is ending. Their queued payloads can still be sent."""
        if self._shared is not None:
            self._shared.flush()
            self._shared = None
        while self._held.streams:  # no further receipt will be read
            self._queue_held(self._frame_bytes)
        self._window = self._unfinished = None
        self._room_bytes = math.inf
        for stream in list(self.streams.values()):
            if not stream.ended:
                stream.end()

    def _queue_frame(self) -> _QueuedFrame:
        self._queue.append(queued := _QueuedFrame())
        self._wake_sender()
        return queued

    def _wake_sender(self) -> None:
        sender, self._sender = self._sender, None
        if sender is not None and not sender.done():
            sender.set_result(None)
