"""Counts how many bytes each undeleted ledger has in each log file.

There is a counter for each pair of file and ledger, so they stay in the index. Memory has only the
sum of each file, and the counters that changed last.
"""

from collections import Counter
from collections.abc import AsyncIterator, Container
from itertools import islice
from typing import Final

from bookie.index import Index, IndexBatch
from bookie.record import FileId
from magnetar.ids import LedgerId
from magnetar.runtime.clock import yield_to_loop
from serverlib.background_work import Job
from serverlib.in_turns import ITEMS_PER_TURN, in_turns

MAX_CACHED_COUNTERS: Final = 16_384


class Usage:
    """The bytes of undeleted ledgers. Its methods raise StorageError."""

    _index: Index

    def __init__(self) -> None:
        self._file_bytes: dict[FileId, int] = {}
        self._deleted_bytes: Counter[FileId] = Counter()
        self._cached: dict[tuple[FileId, LedgerId], int] = {}
        self._ledgers: set[LedgerId] = set()
        self._knows_all_ledgers = False
        self.total_bytes = 0
        """The total bytes of all ledgers that are not deleted."""

    async def load(self, index: Index) -> None:
        """Load the sums from an index that was just opened. Call this first."""
        self._index = index
        self._file_bytes = await index.file_bytes()
        self._cached.clear()
        self.total_bytes = sum(self._file_bytes.values())

    def file_bytes(self, file_id: FileId) -> int:
        """Return the number of bytes in the file that belong to undeleted ledgers."""
        return self._file_bytes.get(file_id, 0)

    def deleted_bytes(self, file_id: FileId) -> int:
        """Return the size of the file's entries whose ledgers were deleted since the start."""
        return self._deleted_bytes[file_id]

    async def in_file(self, file_id: FileId) -> AsyncIterator[LedgerId]:
        """Yield the ledgers that have bytes in the file, each ready for lookups in the index."""
        rows = [row async for row in in_turns(self._index.usage_of_file(file_id))]
        async for ledger_id, _ in in_turns(rows):
            await self._index.prefetch_ledger(ledger_id)
            yield ledger_id

    async def ledgers(self, job: Job | None = None) -> list[LedgerId]:
        """Return the sorted ids of the ledgers with indexed entries. The first call loads them."""
        if not self._knows_all_ledgers:
            each = in_turns if job is None else job.each
            async for ledger_id in each(self._index.ledgers()):
                self._ledgers.add(ledger_id)
                await self._index.prefetch_ledger(ledger_id)  # the next one starts at its end
            self._knows_all_ledgers = True
        return sorted(self._ledgers)

    def write(self, batch: IndexBatch) -> None:
        """Write a batch to the index, with the counters that its records and deletions change."""
        forgotten = dict.fromkeys(batch.forgotten)
        deleted: list[tuple[FileId, int]] = []
        for pair, size_bytes in batch.added_bytes.items():
            if pair[1] in forgotten:
                deleted.append((pair[0], size_bytes))
            else:
                before = self._cached.get(pair) or self._index.usage(*pair)
                batch.usage[pair] = before + size_bytes
                self._grow(batch, pair[0], size_bytes)
        if forgotten and self._knows_all_ledgers and not batch.is_repeated:
            # Compaction repeats tombstones, and a search among deleted keys is slow.
            added = {ledger_id for _, ledger_id in batch.added_bytes}
            batch.forgotten[:] = [x for x in forgotten if x in self._ledgers or x in added]
        for ledger_id in dict.fromkeys(batch.forgotten):
            for file_id, size_bytes in self._index.usage_of_ledger(ledger_id):
                batch.usage[file_id, ledger_id] = 0
                self._grow(batch, file_id, -size_bytes)
                deleted.append((file_id, size_bytes))
        self._index.write(batch)
        for file_id, size_bytes in deleted:
            self._deleted_bytes[file_id] += size_bytes
        self._written(batch)

    async def drop_files(self, *, kept: Container[FileId]) -> None:
        """Remove the counters of all other files."""
        for file_id in [file_id for file_id in self._deleted_bytes if file_id not in kept]:
            del self._deleted_bytes[file_id]
        for file_id in [file_id for file_id in self._file_bytes if file_id not in kept]:
            rows = self._index.usage_of_file(file_id)
            while page := [*islice(rows, ITEMS_PER_TURN)]:
                batch = IndexBatch()
                for ledger_id, _ in page:
                    batch.usage[file_id, ledger_id] = 0
                self.write(batch)
                await yield_to_loop()
            self.write(IndexBatch(file_bytes={file_id: 0}))

    def _grow(self, batch: IndexBatch, file_id: FileId, size_bytes: int) -> None:
        before = batch.file_bytes.get(file_id, self.file_bytes(file_id))
        batch.file_bytes[file_id] = max(before + size_bytes, 0)

    def _written(self, batch: IndexBatch) -> None:
        self._ledgers.update(ledger_id for _, ledger_id in batch.added_bytes)
        self._ledgers.difference_update(batch.forgotten)
        self._cached.update(batch.usage)
        if len(self._cached) > MAX_CACHED_COUNTERS:
            self._cached.clear()
        for file_id, size_bytes in batch.file_bytes.items():
            self.total_bytes += size_bytes - self._file_bytes.pop(file_id, 0)
            if size_bytes:
                self._file_bytes[file_id] = size_bytes
