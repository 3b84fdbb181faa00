"""The interface of the index, which stores entry locations and the ledger and bookie states.

The index has no write-ahead log, so a crash may lose the batches written since the last flush. Each
batch records the log position up to which the index is complete. At startup, the bookie replays the
log from that position.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Protocol

from bookie.record import RECORD_HEADER_BYTES, FileId, Location, LogPosition
from ledger.wire import StripeFilter
from magnetar.ids import EntryId, LedgerId


@dataclass(slots=True, kw_only=True)
class IndexBatch:
    """Changes to the index that are applied together, in the order of this class's fields."""

    groups: list[tuple[LedgerId, range, tuple[FileId, int, int]]] = field(default_factory=list)
    """Like `locations`, for all entries of a group at once."""
    locations: list[tuple[LedgerId, int, tuple[FileId, int, int]]] = field(default_factory=list)
    """The `Location` of each entry id, which may be a plain tuple. A group's entries share it."""
    states: dict[LedgerId, bytes] = field(default_factory=dict)
    forgotten: list[LedgerId] = field(default_factory=list)
    """Deleted ledgers whose entries are removed from the index. Their tombstones are kept."""
    pruned: list[LedgerId] = field(default_factory=list)
    """Deleted ledgers whose tombstones are removed from the index."""
    added_bytes: dict[tuple[FileId, LedgerId], int] = field(default_factory=dict)
    """The size of the added records, from which `Usage.write` computes the next two fields."""
    usage: dict[tuple[FileId, LedgerId], int] = field(default_factory=dict)
    """The new number of bytes that a ledger has in a log file. A value of 0 removes the counter."""
    file_bytes: dict[FileId, int] = field(default_factory=dict)
    """The new sum of a file's counters. A value of 0 removes it."""
    node_state: bytes | None = None
    files: bytes | None = None
    position: LogPosition | None = None
    """The log position up to which the index is complete after this batch."""
    is_repeated: bool = False
    """Whether the index had lost this batch, so that the batch was rebuilt from the log."""

    def add(self, ledger_id: LedgerId, entry_ids: Iterable[int], location: Location) -> None:
        """Point these entries at one record."""
        self.locations += [(ledger_id, one, location) for one in entry_ids]
        pair = location.file_id, ledger_id
        size_bytes = RECORD_HEADER_BYTES + location.length
        self.added_bytes[pair] = self.added_bytes.get(pair, 0) + size_bytes


class Index(Protocol):
    """Maps entries to their locations in the log. Reads raise CorruptRecord if it is damaged."""

    damaged: bool
    """Whether a part of the index was found to be unreadable."""

    def verify(self) -> Iterator[int]:
        """Read the whole index from disk, yielding the byte count of each step.

        Raises StorageError.
        """

    def replacement(self) -> Index:
        """Close this index permanently and return an empty one. Raises StorageError."""

    def write(self, batch: IndexBatch) -> None:
        """Apply the batch. It is durable only after `flush`. Raises StorageError."""

    def flush(self) -> None:
        """Make every batch written so far durable."""

    def flush_soon(self) -> None:
        """Start a flush without waiting for it."""

    def reopen(self, reached: LogPosition | None) -> None:
        """Reopen the index after an error, so that it accepts writes again. Raises StorageError.

        Reopening may lose the batches written since the last flush. The caller must write them
        again, with `is_repeated` set, up to the log position `reached`. Until then, other batches
        and ledger lookups raise CorruptRecord.
        """

    def close(self) -> None:
        """Flush and close the files."""

    def locate(
        self,
        ledger_id: LedgerId,
        first: EntryId,
        max_entries: int,
        max_bytes: int,
        stripes: StripeFilter | None = None,
    ) -> list[Location]:
        """Return the locations of consecutive entries, starting at the entry id `first`.

        The result is limited by `max_entries` and `max_bytes`, but the first entry is returned even
        if it is larger than `max_bytes`. A group's size counts once for all its entries.
        The entries that `stripes` excludes are skipped, and do not count.
        """

    def last_entry(self, ledger_id: LedgerId) -> EntryId:
        """Return the id of the ledger's highest indexed entry, or -1."""

    def state(self, ledger_id: LedgerId) -> bytes | None: ...

    def states(self) -> Iterator[tuple[LedgerId, bytes]]: ...

    def ledgers(self) -> Iterator[LedgerId]:
        """Yield the ids of the ledgers that have entries, in ascending order."""

    def last_ledger(self) -> LedgerId:
        """Return the highest id of a ledger that has entries, or -1."""

    async def prefetch(self, ledger_id: LedgerId, entry_ids: range) -> None:
        """Read from disk, off the event loop, what `locate` needs for these entries."""

    async def prefetch_ledger(self, ledger_id: LedgerId) -> None:
        """Do the same for the ledger's state, last entry and usage."""

    def memory_bytes(self) -> int: ...

    def usage(self, file_id: FileId, ledger_id: LedgerId) -> int:
        """Return the number of bytes that the ledger has in the file."""

    def usage_of_file(self, file_id: FileId) -> Iterator[tuple[LedgerId, int]]: ...

    def usage_of_ledger(self, ledger_id: LedgerId) -> Iterator[tuple[FileId, int]]: ...

    async def file_bytes(self) -> dict[FileId, int]:
        """Return the sum of each file's counters. Call this before the first write."""

    def node_state(self) -> bytes | None: ...

    def files(self) -> bytes | None: ...

    def position(self) -> LogPosition | None: ...
