"""Throttles background work and reads so that they leave the disk and the processor to writers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from bookie.counters import StorageCounters
from magnetar.runtime.clock import Clock, yield_to_loop

SLICE_S: Final = 0.002
PAUSE_PER_WORK: Final = 9
"""The length of a pause relative to the work before it. The work gets a tenth of the time."""
MAX_PAUSE_S: Final = 0.2
MAX_TOTAL_PAUSE_S: Final = 15.0
ENTRIES_PER_TURN: Final = 512
_BYTES_PER_ENTRY: Final = 8 << 10
"""Reading this many bytes takes about as long as reading one more entry."""
_READS_CHECKING: Final = 32


class Pace:
    """Inserts pauses into one round of background work, so that client writes come first.

    The work pauses only while the log is being written, which it detects from the growing count of
    `commits`. Once the pauses add up to `max_total_pause_s`, the work runs at full speed, so that
    it still finishes.
    """

    def __init__(self, clock: Clock, commits: Callable[[], int], max_total_pause_s: float) -> None:
        self._clock = clock
        self._commits = commits
        self._pause_budget_s = max_total_pause_s
        self._seen = commits()
        self._resumed_s = clock.monotonic_s()

    async def step(self) -> None:
        """Yield to the event loop, and pause if writers are active. Call this often."""
        await yield_to_loop()
        worked_s = self._clock.monotonic_s() - self._resumed_s
        if worked_s < SLICE_S:
            return
        seen, self._seen = self._seen, self._commits()
        if seen != self._seen and self._pause_budget_s > 0:
            pause_s = min(worked_s * PAUSE_PER_WORK, MAX_PAUSE_S)
            self._pause_budget_s -= pause_s
            await self._clock.sleep(pause_s)
        self._resumed_s = self._clock.monotonic_s()


class ReadTurns:
    """Limits the reading in one turn of the event loop, so that adds and commits run in between."""

    def __init__(self, counters: StorageCounters) -> None:
        self._counters = counters
        self._work_before: int | None = None
        self._checking = asyncio.Semaphore(_READS_CHECKING)

    async def wait(self) -> None:
        """Wait for a turn that has room for another read."""
        if self._is_spent():
            async with self._checking:  # the others sleep, and cost a turn nothing
                while self._is_spent():
                    await yield_to_loop()

    def _is_spent(self) -> bool:
        work = self._counters.entries_read + self._counters.read_bytes // _BYTES_PER_ENTRY
        if self._work_before is None:
            self._work_before = work
            asyncio.get_running_loop().call_soon(self._next_turn)
        return work - self._work_before >= ENTRIES_PER_TURN

    def _next_turn(self) -> None:
        self._work_before = None
