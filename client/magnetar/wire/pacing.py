"""The window and the held payloads of a paced Multiplex call. This module does no I/O.

A sender that writes all it has fills the buffer of its socket. On a slow link, gRPC's pings then
wait behind that data until they time out. So a sender has only as much in flight as the receiver
confirms in a round trip plus `QUEUE_S`, and holds the rest, which it sends in parts.
"""

import math
from collections import Counter, deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from magnetar.errors import InvalidFrame
from magnetar.runtime.clock import Clock
from magnetar.wire.link_window import MAX_ROUND_TRIP_S, MIN_PART_BYTES, MIN_WINDOW_BYTES
from magnetar.wire.options import MAX_FRAME_BYTES

QUEUE_S: Final = 1.0
"""How long a frame waits on a full link. With less, a busy event loop would shrink the window."""
PAYLOAD_OVERHEAD_BYTES: Final = 64
"""The bytes added to each payload's length, so that empty payloads use up a window too."""
SMALL_PAYLOAD_BYTES: Final = 4 << 10
_MIN_DELAY_S: Final = 1e-6


class _Request(NamedTuple):
    sent_s: float
    covered_bytes: int
    """The bytes since the previous request."""
    timed_bytes: int
    """Those of them that may still have been on the link at `sent_s`."""
    ahead_bytes: int
    """The timed bytes of this request and of those that were unanswered then."""


class SendWindow:
    """Limits the bytes in flight, and decides which frames ask for a receipt.

    It at most doubles in a round trip, and keeps its size while the call is idle.
    """

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.size_bytes = MIN_WINDOW_BYTES
        self.room_bytes = MIN_WINDOW_BYTES
        self.unrequested_bytes = 0
        self._requests: deque[_Request] = deque()
        self._timed_bytes = 0
        self._round_trip_s = MAX_ROUND_TRIP_S

    def sent(self, size_bytes: int, *, holds_more: bool) -> bool:
        """Count a frame, and return whether it must ask for a receipt."""
        self.room_bytes -= size_bytes
        self.unrequested_bytes = covered_bytes = self.unrequested_bytes + size_bytes
        if covered_bytes < (1 if holds_more else self.size_bytes // 4):
            return False
        # Earlier frames of a light flow arrived long ago, so they say nothing about the bandwidth.
        timed_bytes = covered_bytes if self._requests else size_bytes
        self._timed_bytes += timed_bytes
        self._requests.append(
            _Request(self.clock.monotonic_s(), covered_bytes, timed_bytes, self._timed_bytes)
        )
        self.unrequested_bytes = 0
        return True

    def confirmed(self, receipts: int) -> None:
        """Apply the receipts for the oldest requests. Raises InvalidFrame if there are too many."""
        if receipts > len(self._requests):
            raise InvalidFrame(
                f"got {receipts} receipts for {len(self._requests)} requests; send one for each"
                " frame with `wants_receipt`"
            )
        now_s = self.clock.monotonic_s()
        for _ in range(receipts):
            request = self._requests.popleft()
            self._timed_bytes -= request.timed_bytes
            size_bytes = self._next_size(request, max(now_s - request.sent_s, _MIN_DELAY_S))
            self.room_bytes += request.covered_bytes + size_bytes - self.size_bytes
            self.size_bytes = size_bytes

    def _next_size(self, request: _Request, delay_s: float) -> int:
        self._round_trip_s = min(self._round_trip_s, delay_s)
        target_s = self._round_trip_s + QUEUE_S
        # The constant lets calls that share a link end up with equal parts of it.
        fitting_bytes = MIN_PART_BYTES + math.ceil(request.ahead_bytes * target_s / delay_s)
        if delay_s <= target_s:
            fitting_bytes = max(fitting_bytes, self.size_bytes)
        size_bytes = min(fitting_bytes, self.size_bytes + request.timed_bytes, MAX_FRAME_BYTES)
        return max(size_bytes, MIN_WINDOW_BYTES)


class Piece(NamedTuple):
    """A payload, or a part of one."""

    stream_id: int
    data: bytes
    is_unfinished: bool = False


class HeldPayloads:
    """The payloads that wait for the window. Those of one stream leave in order.

    Only one is unfinished at a time. A small payload passes those of other streams.
    """

    def __init__(self) -> None:
        self.streams: Counter[int] = Counter()
        """The number of payloads, by stream id."""
        self.size_bytes = 0
        self.in_order: deque[tuple[int, bytes]] = deque()
        self._passing: dict[int, bytes] = {}
        self._taken_bytes = 0
        """How much of the first payload in `in_order` has left."""

    def add(self, stream_id: int, payload: bytes) -> None:
        if len(payload) <= SMALL_PAYLOAD_BYTES and stream_id not in self.streams:
            self._passing[stream_id] = payload
        else:
            self.in_order.append((stream_id, payload))
        self.streams[stream_id] += 1
        self.size_bytes += len(payload) + PAYLOAD_OVERHEAD_BYTES

    def take(self, limit_bytes: int) -> Iterator[Piece]:
        """Remove and yield about this many bytes. Only the last piece can be unfinished."""
        end_bytes = self.size_bytes - limit_bytes
        while self.streams and (left_bytes := self.size_bytes - end_bytes) > 0:
            if self._passing and (not self.in_order or left_bytes > limit_bytes // 2):
                yield self._take_passing(next(iter(self._passing)))
                continue
            stream_id, payload = self.in_order[0]
            start = self._taken_bytes
            if stream_id in self._passing:
                yield self._take_passing(stream_id)
            elif len(payload) - start > left_bytes:
                self._taken_bytes += left_bytes
                self.size_bytes -= left_bytes
                yield Piece(stream_id, payload[start : start + left_bytes], is_unfinished=True)
            else:
                self.in_order.popleft()
                self._taken_bytes = 0
                yield self._finish(stream_id, payload[start:])

    def discard(self, stream_id: int) -> None:
        """Remove the payloads of a stream, even an unfinished one."""
        if stream_id in self._passing:
            self._take_passing(stream_id)
        if stream_id not in self.streams:
            return
        if self.in_order[0][0] == stream_id:
            self.size_bytes += self._taken_bytes
            self._taken_bytes = 0
        for owner, payload in self.in_order:
            if owner == stream_id:
                self._finish(stream_id, payload)
        self.in_order = deque(held for held in self.in_order if held[0] != stream_id)

    def _take_passing(self, stream_id: int) -> Piece:
        return self._finish(stream_id, self._passing.pop(stream_id))

    def _finish(self, stream_id: int, rest: bytes) -> Piece:
        self.size_bytes -= len(rest) + PAYLOAD_OVERHEAD_BYTES
        self.streams[stream_id] -= 1
        if not self.streams[stream_id]:
            del self.streams[stream_id]
        return Piece(stream_id, rest)
