"""Measures how many messages a listener will handle soon. This module does no I/O."""

from typing import Final

from magnetar.receiving.consumer_options import SHARED_QUEUE_SIZE

PREFETCHED_S: Final = 1.0
"""A listener prefetches the work of this time, which also covers the round trip of a long link."""
MAX_GROWTH: Final = 4
"""One quick message says little about the next thousand."""
MIN_CALL_S: Final = 1e-6


class HandlerSpeed:
    """It measures the time in the handler, so a listener that lacks messages is not slow."""

    def __init__(self, concurrency: int, batch: int = 1) -> None:
        self._batch = batch
        self._concurrency = concurrency
        self.running = 0
        self._ended = 0
        self._busy_s = 0.0
        """The time in calls since the last estimate, minus the start times of the running ones."""
        self._call_s = 0.0
        self._ahead = 0

    @property
    def wanted(self) -> int:
        """The number of messages to prefetch. With slow calls, it is those that can begin now."""
        calls = max(self._ahead, self._concurrency - self.running)
        return min(calls * self._batch, SHARED_QUEUE_SIZE)

    @property
    def is_at_maximum(self) -> bool:
        """Whether `wanted` stays at its maximum until `estimate` is called."""
        return self._ahead == SHARED_QUEUE_SIZE

    def began(self, now_s: float) -> None:
        self.running += 1
        self._busy_s -= now_s

    def ended(self, now_s: float, calls: int = 1) -> None:
        self.running -= 1
        self._ended += calls
        self._busy_s += now_s
        if self._ended >= self._ahead < SHARED_QUEUE_SIZE:
            self.estimate(now_s)

    def estimate(self, now_s: float) -> None:
        """Update `wanted`. Call this regularly while calls run, because they may be slow."""
        busy_s = self._busy_s + self.running * now_s
        if self._ended:
            self._call_s = busy_s / self._ended
            largest = MAX_GROWTH * max(self._ahead, 1)
            self._ended = 0
            self._busy_s = -self.running * now_s
        else:
            self._call_s = max(self._call_s, busy_s / max(self.running, 1))
            largest = self._ahead
        per_s = self._concurrency / max(self._call_s, MIN_CALL_S)
        self._ahead = min(int(per_s * PREFETCHED_S), largest, SHARED_QUEUE_SIZE)
