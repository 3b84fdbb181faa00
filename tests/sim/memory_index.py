"""An `Index` in memory."""

from __future__ import annotations

from collections.abc import Iterator

from bookie.index import Index, IndexBatch
from bookie.record import FileId, Location, LogPosition
from magnetar.ids import NO_ENTRY_ID, EntryId, LedgerId


class MemoryIndex:
    """An index for tests and the simulator, which can lose its unflushed batches in a crash."""

    def __init__(self) -> None:
        self._entries: dict[LedgerId, dict[EntryId, Location]] = {}
        self._states: dict[LedgerId, bytes] = {}
        self._usage: dict[tuple[FileId, LedgerId], int] = {}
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
        self, ledger_id: LedgerId, first: EntryId, max_entries: int, max_bytes: int
    ) -> list[Location]:
        entries = self._entries.get(ledger_id, {})
        found: list[Location] = []
        size = 0
        while len(found) < max_entries:
            location = entries.get(EntryId(first + len(found)))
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
        return iter(sorted(self._entries))

    def usage(self) -> Iterator[tuple[FileId, LedgerId, int]]:
        return iter([(file, ledger, size) for (file, ledger), size in sorted(self._usage.items())])

    def node_state(self) -> bytes | None:
        return self._node_state

    def files(self) -> bytes | None:
        return self._files

    def position(self) -> LogPosition | None:
        return self._position

    def _apply(self, batch: IndexBatch) -> None:
        for ledger_id, entry_id, location in batch.locations:
            self._entries.setdefault(ledger_id, {})[EntryId(entry_id)] = location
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
        if batch.node_state is not None:
            self._node_state = batch.node_state
        if batch.files is not None:
            self._files = batch.files
        if batch.position is not None:
            self._position = batch.position
