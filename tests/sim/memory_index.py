"""An `Index` in memory."""

import asyncio
from collections.abc import Iterator

from bookie.index import Index, IndexBatch
from bookie.record import FileId, Location, LogPosition
from ledger.wire import StripeFilter
from magnetar.ids import NO_ENTRY_ID, EntryId, LedgerId


class MemoryIndex:
    """An index for tests and the simulator, which can lose its unflushed batches in a crash."""

    def __init__(self) -> None:
        self._entries: dict[LedgerId, dict[EntryId, Location]] = {}
        self._states: dict[LedgerId, bytes] = {}
        self._usage: dict[tuple[FileId, LedgerId], int] = {}
        self._file_bytes: dict[FileId, int] = {}
        self._node_state: bytes | None = None
        self._files: bytes | None = None
        self._position: LogPosition | None = None
        self._durable: list[IndexBatch] = []
        self._unflushed: list[IndexBatch] = []
        self.damaged = False

    def verify(self) -> Iterator[int]:
        return iter(())

    def replacement(self) -> Index:
        return MemoryIndex()

    @property
    def unflushed_batches(self) -> int:
        """The number of batches that a crash may lose."""
        return len(self._unflushed)

    def crash(self, kept_batches: int) -> MemoryIndex:
        """Return the index after a restart, with only `kept_batches` of the unflushed batches."""
        survivor = MemoryIndex()
        for batch in (*self._durable, *self._unflushed[:kept_batches]):
            survivor._apply(batch)
            survivor._durable.append(batch)
        return survivor

    def write(self, batch: IndexBatch) -> None:
        self._apply(batch)
        self._unflushed.append(batch)

    def flush(self) -> None:
        self._durable += self._unflushed
        self._unflushed = []

    def flush_soon(self) -> None:
        self.flush()

    def reopen(self, reached: LogPosition | None) -> None:
        """Do nothing, because writes to memory never fail."""

    def close(self) -> None:
        self.flush()

    def locate(
        self,
        ledger_id: LedgerId,
        first: EntryId,
        max_entries: int,
        max_bytes: int,
        stripes: StripeFilter | None = None,
    ) -> list[Location]:
        entries = self._entries.get(ledger_id, {})
        found: list[Location] = []
        size = 0
        wanted: int = first
        while len(found) < max_entries:
            location = entries.get(EntryId(wanted))
            wanted = wanted + 1 if stripes is None else stripes.after(wanted)
            if location is None:
                break
            if not found or location != found[-1]:
                size += location.length
                if found and size > max_bytes:
                    break
            found.append(location)
        return found

    def last_entry(self, ledger_id: LedgerId) -> EntryId:
        return max(self._entries.get(ledger_id, {}), default=NO_ENTRY_ID)

    def state(self, ledger_id: LedgerId) -> bytes | None:
        return self._states.get(ledger_id)

    def states(self) -> Iterator[tuple[LedgerId, bytes]]:
        return iter(sorted(self._states.items()))

    def ledgers(self) -> Iterator[LedgerId]:
        return (ledger_id for ledger_id in sorted(self._entries) if ledger_id in self._entries)

    def last_ledger(self) -> LedgerId:
        return max(self._entries, default=LedgerId(-1))

    async def prefetch(self, ledger_id: LedgerId, entry_ids: range) -> None:
        if entry_ids and entry_ids.start % 3 == 2:  # some lookups miss the cache
            await asyncio.sleep(0)

    async def prefetch_ledger(self, ledger_id: LedgerId) -> None:
        await self.prefetch(ledger_id, range(ledger_id, ledger_id + 1))

    def memory_bytes(self) -> int:
        return 0

    def usage(self, file_id: FileId, ledger_id: LedgerId) -> int:
        return self._usage.get((file_id, ledger_id), 0)

    def usage_of_file(self, file_id: FileId) -> Iterator[tuple[LedgerId, int]]:
        rows = self._usage.items()
        return iter(sorted((ledger, size) for (file, ledger), size in rows if file == file_id))

    def usage_of_ledger(self, ledger_id: LedgerId) -> Iterator[tuple[FileId, int]]:
        rows = self._usage.items()
        return iter(sorted((file, size) for (file, ledger), size in rows if ledger == ledger_id))

    async def file_bytes(self) -> dict[FileId, int]:
        return {file_id: size for file_id, size in sorted(self._file_bytes.items()) if size}

    def node_state(self) -> bytes | None:
        return self._node_state

    def files(self) -> bytes | None:
        return self._files

    def position(self) -> LogPosition | None:
        return self._position

    def _apply(self, batch: IndexBatch) -> None:
        for ledger_id, entry_ids, location in batch.groups:
            entries = dict.fromkeys(entry_ids, Location(*location))
            self._entries.setdefault(ledger_id, {}).update(entries)
        for ledger_id, entry_id, location in batch.locations:
            self._entries.setdefault(ledger_id, {})[EntryId(entry_id)] = Location(*location)
        self._states.update(batch.states)
        for ledger_id in batch.forgotten:
            self._entries.pop(ledger_id, None)
        for ledger_id in batch.pruned:
            self._states.pop(ledger_id, None)
        for pair, size in batch.usage.items():
            if size:
                self._usage[pair] = size
            else:
                self._usage.pop(pair, None)
        self._file_bytes.update(batch.file_bytes)
        if batch.node_state is not None:
            self._node_state = batch.node_state
        if batch.files is not None:
            self._files = batch.files
        if batch.position is not None:
            self._position = batch.position
