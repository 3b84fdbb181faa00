"""Divides a bookie's memory budget among its uses, and admits reads within their share.

The shares are fixed, so that no use can starve another.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

DEFAULT_BUDGET_BYTES: Final = 512 << 20
MIN_BUDGET_BYTES: Final = 16 << 20
WRITE_BUFFERS: Final = 3
LEDGER_BYTES: Final = 500
"""The memory of a loaded ledger without its entries."""
RECORD_BYTES: Final = 512
"""The memory of a pending record without its body."""
_MAX_WRITE_BUFFER_BYTES: Final = 16 << 20


@dataclass(frozen=True, slots=True)
class MemoryShares:
    """The parts of a budget."""

    budget_bytes: int
    pending_bytes: int
    pending_records: int
    unindexed_bytes: int
    read_bytes: int
    reserve_bytes: int
    """The room for adds of recovery and of topic state. Reads of recovery have as much."""
    cache_bytes: int
    ledgers: int
    write_buffer_bytes: int
    index_cache_bytes: int

    @classmethod
    def of(cls, budget_bytes: int) -> MemoryShares:
        """Divide a budget, where 0 means the default."""
        budget_bytes = max(budget_bytes or DEFAULT_BUDGET_BYTES, MIN_BUDGET_BYTES)
        part = budget_bytes // 32
        return cls(
            budget_bytes=budget_bytes,
            pending_bytes=8 * part,
            pending_records=2 * part // RECORD_BYTES,
            unindexed_bytes=6 * part,
            read_bytes=4 * part,
            reserve_bytes=part,
            cache_bytes=2 * part,
            ledgers=3 * part // LEDGER_BYTES,
            write_buffer_bytes=min(part, _MAX_WRITE_BUFFER_BYTES),
            index_cache_bytes=2 * part,
        )


@dataclass(slots=True)
class ReadPool:
    """The memory for the responses of all connections, from the read until they are sent."""

    max_bytes: int
    used_bytes: int = 0

    @property
    def is_full(self) -> bool:
        return self.used_bytes >= self.max_bytes


class ReadAccount:
    """One connection's part of a pool.

    A connection that holds nothing may always read one response. It therefore waits only for its
    own reads, and never for a client that has stopped reading.
    """

    def __init__(self, pool: ReadPool, max_bytes: int) -> None:
        self.pool = pool
        self._max_bytes = max_bytes
        self._used_bytes = 0
        self._queue = asyncio.Lock()
        self._waiting = 0
        self._released = asyncio.Event()

    def admits(self, size_bytes: int) -> bool:
        """Return whether a read of this size may start without waiting."""
        return not self._waiting and self._fits(size_bytes)

    async def until_admitted(self, size_bytes: int) -> None:
        self._waiting += 1
        try:
            async with self._queue:
                while not self._fits(size_bytes):
                    self._released.clear()
                    await self._released.wait()
        finally:
            self._waiting -= 1

    def grow(self, size_bytes: int) -> None:
        self._used_bytes += size_bytes
        self.pool.used_bytes += size_bytes
        if size_bytes < 0:
            self._released.set()

    def _fits(self, size_bytes: int) -> bool:
        return not self._used_bytes or (
            self._used_bytes + size_bytes <= self._max_bytes
            and self.pool.used_bytes + size_bytes <= self.pool.max_bytes
        )


class ReadMemory:
    """The memory of one read. Its owner must end with `resize(0)`."""

    def __init__(self, account: ReadAccount) -> None:
        self._account = account
        self._size_bytes = 0
        self._is_admitted = False

    def try_take(self, size_bytes: int) -> bool:
        """Take the memory if there is room, or if this read was admitted before."""
        self._is_admitted = self._is_admitted or self._account.admits(size_bytes)
        if self._is_admitted:
            self.resize(size_bytes)
        return self._is_admitted

    async def take(self, size_bytes: int) -> None:
        await self._account.until_admitted(size_bytes)
        self._is_admitted = True
        self.resize(size_bytes)

    def resize(self, size_bytes: int) -> None:
        self._account.grow(size_bytes - self._size_bytes)
        self._size_bytes = size_bytes
