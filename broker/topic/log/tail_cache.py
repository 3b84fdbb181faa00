"""Caches the newest entries of all topics, so that caught-up consumers need no bookies."""

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from broker.topic.log.run import ENTRY_OVERHEAD_BYTES, MAX_BYTES, RUN_OVERHEAD_BYTES, Run
from broker.topic.log.stored_entry import StoredEntry
from magnetar.runtime.clock import yield_to_loop

EVICTED_PER_TURN: Final = 100
"""After this many entries, eviction by age yields to the event loop."""
MAX_RUN_MS: Final = 500
"""A run grows only for this long, because its oldest entry stays until its newest is evicted."""
MIN_RUNS: Final = 16
"""A small cache has short runs, so that one eviction frees only a part of it."""
DERIVED_SHARE: Final = 8
"""What subscriptions derive from the runs may use one part in this many."""


class TailCache:
    """A FIFO cache of runs, limited in bytes. Ledger ids are unique, so it needs no topic names."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._max_run_bytes = min(MAX_BYTES, limit_bytes // MIN_RUNS)
        self._runs: OrderedDict[Run, None] = OrderedDict()
        self._by_ledger: dict[int, dict[int, Run]] = {}
        """For each ledger, the run of each cached entry."""
        self._with_derived: OrderedDict[Run, None] = OrderedDict()
        self._derived_bytes = 0
        self._entries = 0
        self._on_derived = self._count_derived
        """Bound once, because each run refers to it."""
        self.size_bytes = 0

    def __len__(self) -> int:
        """Return the number of entries."""
        return self._entries

    def put_all(self, entries: Sequence[StoredEntry]) -> None:
        """Add the next entries of one ledger, and evict the oldest runs if necessary."""
        first = entries[0]
        if (by_entry := self._by_ledger.get(first.ledger_id)) is None:
            by_entry = self._by_ledger[first.ledger_id] = {}
        run = by_entry.get(first.entry_id - 1)
        if run is not None and first.append_time_ms - run.times_ms[0] > MAX_RUN_MS:
            run = None
        start = 0
        while start < len(entries):
            if run is None:
                run = Run(entries[start], self._on_derived)
                self._runs[run] = None
                self.size_bytes += RUN_OVERHEAD_BYTES
            before_bytes = run.offsets[-1]
            end = run.extend(entries, start, self._max_run_bytes)
            if end > start:
                self._runs.move_to_end(run)
            for entry_id in range(first.entry_id + start, first.entry_id + end):
                by_entry[entry_id] = run
            self.size_bytes += run.offsets[-1] - before_bytes
            start = end
            run = None
        self._entries += len(entries)
        self.size_bytes += len(entries) * ENTRY_OVERHEAD_BYTES
        while self.size_bytes > self._limit_bytes:
            self._evict(next(iter(self._runs)))

    def run_of(self, ledger_id: int, entry_id: int) -> Run | None:
        by_entry = self._by_ledger.get(ledger_id)
        return None if by_entry is None else by_entry.get(entry_id)

    def get(self, ledger_id: int, entry_id: int) -> StoredEntry | None:
        run = self.run_of(ledger_id, entry_id)
        return None if run is None else run.entries[entry_id - run.entry_id]

    async def evict_before(self, time_ms: int) -> None:
        """Evict the oldest runs, up to the first one with an entry from this time or later.

        Other work runs in between, because evicting a cache full of small entries takes 50 ms.
        """
        evicted = 0
        for _ in range(len(self._runs)):
            oldest = next(iter(self._runs), None)
            if oldest is None or oldest.times_ms[-1] >= time_ms:
                return
            self._evict(oldest)
            evicted += len(oldest.entries)
            if evicted >= EVICTED_PER_TURN:
                evicted = 0
                await yield_to_loop()

    def evict_ledger(self, ledger_id: int) -> None:
        for run in dict.fromkeys(self._by_ledger.get(ledger_id, {}).values()):
            self._evict(run)

    def _evict(self, run: Run) -> None:
        if run in self._with_derived:
            self._forget_derived(run)
        run.on_derived = None
        del self._runs[run]
        self.size_bytes -= run.memory_bytes
        self._entries -= len(run.entries)
        by_entry = self._by_ledger.get(run.ledger_id, {})
        for entry_id in range(run.entry_id, run.entry_id + len(run.entries)):
            by_entry.pop(entry_id, None)
        if not by_entry:
            self._by_ledger.pop(run.ledger_id, None)

    def _count_derived(self, run: Run, size_bytes: int) -> None:
        self._with_derived[run] = None
        self._with_derived.move_to_end(run)
        self._derived_bytes += size_bytes
        self.size_bytes += size_bytes
        while self._derived_bytes * DERIVED_SHARE > self._limit_bytes:
            self._forget_derived(next(iter(self._with_derived)))
        while self.size_bytes > self._limit_bytes:
            self._evict(next(iter(self._runs)))

    def _forget_derived(self, run: Run) -> None:
        del self._with_derived[run]
        self._derived_bytes -= run.derived_bytes
        self.size_bytes -= run.derived_bytes
        run.forget_derived()
