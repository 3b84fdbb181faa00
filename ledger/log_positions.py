"""Navigates a log that spans several ledgers: finds entry positions and adds up sizes."""

from abc import ABC, abstractmethod
from bisect import bisect_left
from typing import Final

from ledger.position import Position
from magnetar.ids import EntryId
from metadata.topics import LedgerInfo, TopicRecord

UNKNOWN_ENTRIES: Final = -1


class LogPositions(ABC):
    """Computes positions and sizes for a log that is a list of ledgers.

    `last_confirmed` is the position of the last stored entry, or BEFORE_FIRST if there is none.
    """

    last_confirmed: Position

    @property
    @abstractmethod
    def record(self) -> TopicRecord:
        """The topic record, which contains the list of ledgers."""

    @abstractmethod
    def bytes_of(self, info: LedgerInfo) -> int:
        """Return the total size of a ledger's entries."""

    @property
    def entries(self) -> int:
        """The number of confirmed entries that the log retains."""
        return sum(self.entries_of(info) for info in self.record.ledgers)

    @property
    def size_bytes(self) -> int:
        """The total size of the retained entries, as reported by `bytes_of`."""
        return sum(map(self.bytes_of, self.record.ledgers))

    def entries_of(self, info: LedgerInfo) -> int:
        """Return the number of confirmed entries in a ledger."""
        if info.entries != UNKNOWN_ENTRIES:
            return info.entries
        last = self.last_confirmed
        return last.entry_id + 1 if last.ledger_id == info.ledger_id else 0

    @property
    def first_position(self) -> Position:
        """The position of the oldest retained entry, or of the next entry if the log is empty."""
        ledgers = self.record.ledgers
        if ledgers:
            return Position(ledgers[0].ledger_id, EntryId(0))
        return Position(self.last_confirmed.ledger_id, EntryId(self.last_confirmed.entry_id + 1))

    def position_after(self, position: Position) -> Position:
        """Return the position of the entry that follows the given position.

        If there is no such entry yet, return a position from which `read` will find future entries.
        """
        return self.resolve(Position(position.ledger_id, EntryId(position.entry_id + 1)))

    def resolve(self, position: Position) -> Position:
        """Return the position of the first existing entry at or after the given position.

        The given position may be in a trimmed ledger or past the end of its ledger. A position
        after the end of the whole log is returned unchanged.
        """
        ledgers = self.record.ledgers
        at = bisect_left(ledgers, position.ledger_id, key=lambda info: info.ledger_id)
        for info in ledgers[at:]:
            if info.ledger_id > position.ledger_id:
                return Position(info.ledger_id, EntryId(0))
            if info.entries == UNKNOWN_ENTRIES or position.entry_id < info.entries:
                return Position(info.ledger_id, EntryId(max(position.entry_id, 0)))
        return position
