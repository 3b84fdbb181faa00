"""The index: (ledger, entry) -> place in the log, and the newest states.

It has no journal of its own, so a crash may lose the batches written since the last flush. Each
batch records the position in the log up to which it is complete, so that a start replays exactly
what is missing.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Protocol

from bookie.record import FileId, Location, LogPosition
from magnetar.ids import EntryId, LedgerId


@dataclass(slots=True)
class IndexBatch:
    """Changes that are applied together, in the order of the fields."""

    locations: list[tuple[LedgerId, EntryId, Location]] = field(default_factory=list)
    states: dict[LedgerId, bytes] = field(default_factory=dict)
    forgotten: list[LedgerId] = field(default_factory=list)
    """Ledgers whose entries are removed; their state stays as a tombstone."""
    pruned: list[LedgerId] = field(default_factory=list)
    """Tombstones to remove."""
    usage: dict[tuple[FileId, LedgerId], int] = field(default_factory=dict)
    """Bytes of a ledger in a file, absolute; 0 removes the pair."""
    node_state: bytes | None = None
    files: bytes | None = None
    position: LogPosition | None = None
    """After this batch, the index is complete up to this position of the log."""
    is_repeated: bool = False
    """Read from the log again, because the index had lost it."""


class Index(Protocol):
    """Reads raise CorruptRecord when the index itself is damaged."""

    damaged: bool
    """Set once a part could not be read."""

    def verify(self) -> Iterator[int]:
        """Read all of it from the disk, and yield the bytes of each step. Raises StorageError."""

    def replacement(self) -> Index:
        """Close this index for good, and return an empty one. Raises StorageError."""

    def write(self, batch: IndexBatch) -> None:
        """Apply; durable only after `flush`. Raises StorageError."""

    def flush(self) -> None:
        """Make every batch written so far durable."""

    def flush_soon(self) -> None:
        """Begin to flush and do not wait."""

    def reopen(self, reached: LogPosition | None) -> None:
        """Accept writes again after an error. The batches since the last flush may be lost. Then
        reads about ledgers raise CorruptRecord until a batch reaches `reached` again, and only
        repeated batches are accepted. Raises StorageError."""

    def close(self) -> None:
        """Flush and close the files."""

    def locate(
        self, ledger_id: LedgerId, first: EntryId, max_entries: int, max_bytes: int
    ) -> list[Location]:
        """Places of contiguous entries from `first`, within the limits; the first one always
        fits."""

    def last_entry(self, ledger_id: LedgerId) -> EntryId:
        """The highest entry indexed, or -1."""

    def state(self, ledger_id: LedgerId) -> bytes | None: ...

    def states(self) -> Iterator[tuple[LedgerId, bytes]]: ...

    def ledgers(self) -> Iterator[LedgerId]:
        """Ledgers with entries, ascending."""

    def usage(self) -> Iterator[tuple[FileId, LedgerId, int]]: ...

    def node_state(self) -> bytes | None: ...

    def files(self) -> bytes | None: ...

    def position(self) -> LogPosition | None: ...
