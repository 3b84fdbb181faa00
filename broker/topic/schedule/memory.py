"""Limits the total memory of a broker's schedules, and chooses which schedule to flush."""

import logging
from typing import Protocol

from magnetar.runtime.clock import Clock

WARNING_INTERVAL_S = 60.0
"""Minimum time between two warnings that producers are paused."""

_log = logging.getLogger(__name__)


class MemoryUser(Protocol):
    """The members of `Schedule` that `ScheduleMemory` uses."""

    @property
    def memory_bytes(self) -> int:
        """Bytes of scheduled messages in memory."""

    @property
    def is_reducing(self) -> bool:
        """Whether the schedule is already flushing, or has stopped."""

    def reduce(self) -> None:
        """Start flushing the memtable to the bookies, to free memory."""

    def congestion_changed(self) -> None:
        """Pause or resume the topic's producers."""


class ScheduleMemory:
    """The memory budget shared by all schedules of a broker.

    Above the limit, the largest schedule is flushed to the bookies. Above twice the limit,
    producers of delayed messages are paused as well.
    """

    def __init__(self, limit_bytes: int, clock: Clock) -> None:
        self._limit_bytes = limit_bytes
        self._clock = clock
        self._warned_s: float | None = None
        self._users: dict[MemoryUser, int] = {}
        self._reducing: dict[MemoryUser, int] = {}
        """The bytes that each running flush will free."""
        self.used_bytes = 0

    @property
    def full(self) -> bool:
        """Whether producers of delayed messages must be paused."""
        return self.used_bytes > 2 * self._limit_bytes

    @property
    def held_topics(self) -> int:
        """Number of topics whose producers are paused."""
        return len(self._users) if self.full else 0

    def changed(self, user: MemoryUser) -> None:
        """Update a schedule's memory use, and start a flush if the limit is exceeded.

        Call this when the schedule's memory use has changed or its flush has ended.
        """
        self._set(user, user.memory_bytes)
        if not user.is_reducing:
            self._reducing.pop(user, None)
        if self.used_bytes - sum(self._reducing.values()) > self._limit_bytes:
            self._reduce()

    def _reduce(self) -> None:
        others = {
            user: size_bytes
            for user, size_bytes in self._users.items()
            if user not in self._reducing
        }
        if others:
            largest = max(others, key=others.__getitem__)
            self._reducing[largest] = others[largest]
            largest.reduce()

    def left(self, user: MemoryUser) -> None:
        """Forget a schedule that has stopped."""
        self._reducing.pop(user, None)
        self._set(user, 0)

    def _set(self, user: MemoryUser, size_bytes: int) -> None:
        was_full = self.full
        had_bytes = self._users.pop(user, 0)
        self.used_bytes += size_bytes - had_bytes
        if size_bytes:
            self._users[user] = size_bytes
        if self.full and not was_full:
            self._warn()
        if was_full != self.full:
            for one in (user, *self._users):
                one.congestion_changed()
        elif was_full and bool(size_bytes) != bool(had_bytes):
            user.congestion_changed()

    def _warn(self) -> None:
        now_s = self._clock.monotonic_s()
        if self._warned_s is None or now_s - self._warned_s >= WARNING_INTERVAL_S:
            self._warned_s = now_s
            _log.warning(
                "producers of delayed messages are held back until a flush frees memory: %d"
                " bytes are in use, more than twice schedule_memory_bytes (%d)",
                self.used_bytes,
                self._limit_bytes,
            )
