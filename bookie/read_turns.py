"""Limits reads, so that they leave the disk and the processor to writers."""

import asyncio
from typing import Final

from bookie.counters import StorageCounters
from magnetar.runtime.clock import yield_to_loop

ENTRIES_PER_TURN: Final = 512
_BYTES_PER_ENTRY: Final = 8 << 10
"""Reading this many bytes takes about as long as reading one more entry."""
_READS_CHECKING: Final = 32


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
