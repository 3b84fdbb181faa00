"""Limits the bytes in flight on a network path by what the path delivers. It does no I/O.

A sender that writes all it has fills the buffers of its socket and of the path. On a slow path,
small frames and pings then wait behind minutes of data, and the connection looks dead.

The window is what was delivered in the last round trip of the empty path, plus `QUEUE_S`. While the
path has room, the window grows with every round trip. Once it is full, a frame waits `QUEUE_S`.
"""

import math
from collections import deque
from typing import Final

MIN_WINDOW_BYTES: Final = 16 << 10
"""It is added to every window, so senders that share a path end up with equal parts of it."""
MIN_PART_BYTES: Final = 4 << 10
PARTS_PER_WINDOW: Final = 8
QUEUE_S: Final = 0.4
MAX_ROUND_TRIP_S: Final = 2.0
"""A longer round trip counts as a queue, so that pings always pass in time."""
MEASUREMENT_PERIOD_S: Final = 20.0
"""How often the window shrinks for a moment, to measure the round trip of the empty path.

The periods follow the wall clock, so all senders on a path empty it at the same time.
"""
_STEP_S: Final = 0.005


class LinkWindow:
    """The window of one sender. `now_s` is monotonic time, and `wall_ms` the wall clock."""

    __slots__ = ("_deliveries", "_period", "_round_trip_s", "_shortest_s", "_sum_bytes")

    def __init__(self) -> None:
        self._deliveries: deque[list[float]] = deque()
        """The time and the bytes of the recent deliveries, merged in steps of `_STEP_S`."""
        self._sum_bytes = 0.0
        self._round_trip_s = math.inf
        self._period = 0
        self._shortest_s = math.inf
        """The shortest round trip in the current period."""

    @property
    def round_trip_s(self) -> float:
        """The round trip of the empty path, or 0 before the first delivery."""
        if self._round_trip_s == math.inf:
            return 0.0
        return min(self._round_trip_s, MAX_ROUND_TRIP_S)

    @property
    def full_round_trip_s(self) -> float:
        """The round trip while the path is full."""
        round_trip_s = self.round_trip_s
        return round_trip_s + max(QUEUE_S, round_trip_s / 2)

    def delivered(self, size_bytes: int, *, sent_s: float, now_s: float, wall_ms: int) -> None:
        """Note that the receiver has reported bytes that were sent at `sent_s`."""
        period = int(wall_ms / 1000 // MEASUREMENT_PERIOD_S)
        if period != self._period:
            self._period = period
            if self._shortest_s != math.inf:
                self._round_trip_s = self._shortest_s
            self._shortest_s = math.inf
        self._shortest_s = min(self._shortest_s, now_s - sent_s)
        self._round_trip_s = min(self._round_trip_s, self._shortest_s)
        self._forget(now_s)
        # Reports may come in bursts. These bytes took longer than the time that the window covers.
        credit_bytes = size_bytes / max((now_s - sent_s) / self.full_round_trip_s, 1)
        if self._deliveries and now_s - self._deliveries[-1][0] < _STEP_S:
            self._deliveries[-1][1] += credit_bytes
        else:
            self._deliveries.append([now_s, credit_bytes])
        self._sum_bytes += credit_bytes

    def size_bytes(self, *, now_s: float, wall_ms: int) -> int:
        """Return how many bytes may be in flight."""
        self._forget(now_s)
        left_s = MEASUREMENT_PERIOD_S - wall_ms / 1000 % MEASUREMENT_PERIOD_S
        if left_s < self.full_round_trip_s + self.round_trip_s:
            share = max(self.round_trip_s, QUEUE_S / 4) / self.full_round_trip_s / 4
            return MIN_PART_BYTES + int(share * self._sum_bytes)
        return MIN_WINDOW_BYTES + int(self._sum_bytes)

    def _forget(self, now_s: float) -> None:
        oldest_s = now_s - self.full_round_trip_s
        while self._deliveries and self._deliveries[0][0] < oldest_s:
            self._sum_bytes -= self._deliveries.popleft()[1]


def part_bytes(window_bytes: int) -> int:
    """Return the largest piece that a sender should write at once, so that others can pass."""
    return max(window_bytes // PARTS_PER_WINDOW, MIN_PART_BYTES)
