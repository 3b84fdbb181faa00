"""Caches the newest entries of all topics, so that caught-up consumers need no reads from
bookies.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator

from broker.topic.log.stored_entry import StoredEntry
from magnetar.runtime.clock import yield_to_loop

ENTRY_OVERHEAD_BYTES = 300
"""The memory that an entry uses besides its body, so that tiny entries count towards the limit."""
EVICTED_PER_TURN = 100
"""The max number of entries that are evicted by age in one turn of the event loop."""


def memory_bytes(entries: Iterable[StoredEntry]) -> int:
    """Return the memory that these entries use."""
    return sum(len(entry.body) + ENTRY_OVERHEAD_BYTES for entry in entries)


class TailCache:
    """A FIFO cache limited in bytes. Ledger ids are unique, so keys need no topic name."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._entries: OrderedDict[tuple[int, int], StoredEntry] = OrderedDict()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def put_all(self, entries: Iterable[StoredEntry]) -> None:
        """Add the entries, evicting the oldest ones if necessary."""
        cached = self._entries
        for entry in entries:
            if (key := (entry.ledger_id, entry.entry_id)) not in cached:
                cached[key] = entry
                self.size_bytes += len(entry.body) + ENTRY_OVERHEAD_BYTES
        while self.size_bytes > self._limit_bytes and cached:
            self.size_bytes -= len(cached.popitem(False)[1].body) + ENTRY_OVERHEAD_BYTES

    async def evict_before(self, time_ms: int) -> None:
        """Evict the oldest entries, up to the first one that was appended at or after this time.

        Other work runs in between, because evicting a cache full of small entries takes 50 ms.
        """
        for evicted in range(1, len(self._entries) + 1):
            oldest = next(iter(self._entries.values()), None)
            if oldest is None or oldest.append_time_ms >= time_ms:
                return
            self._evict_oldest()
            if evicted % EVICTED_PER_TURN == 0:
                await yield_to_loop()

    def evict_ledger(self, ledger_id: int, entries: int) -> None:
        """Evict what is left of a ledger with this number of entries."""
        while (ledger_id, entries := entries - 1) in self._entries:
            self._evict((ledger_id, entries))

    def _evict_oldest(self) -> None:
        self.size_bytes -= len(self._entries.popitem(last=False)[1].body) + ENTRY_OVERHEAD_BYTES

    def _evict(self, key: tuple[int, int]) -> None:
        self.size_bytes -= len(self._entries.pop(key).body) + ENTRY_OVERHEAD_BYTES

    def get(self, ledger_id: int, entry_id: int) -> StoredEntry | None:
        return self._entries.get((ledger_id, entry_id))

    def consecutive(self, ledger_id: int, entry_id: int) -> Iterator[StoredEntry]:
        """Yield a ledger's entries from this id on, up to the first that is not cached."""
        get = self._entries.get
        while (entry := get((ledger_id, entry_id))) is not None:
            yield entry
            entry_id += 1
