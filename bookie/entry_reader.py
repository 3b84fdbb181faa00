"""Reads recent entries from memory, and older entries from the log files through the index."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from dataclasses import dataclass

from bookie.counters import StorageCounters
from bookie.index import Index
from bookie.ledger_table import Ledger, LedgerTable
from bookie.limits import BookieLimits
from bookie.log_files import DamagedRecord, LogFiles
from bookie.log_record import PENDING, LogRecord, require_entry
from bookie.record import Location
from ledger.wire import ReadReply, ReadRequest, Status, StoredEntry
from magnetar.errors import CorruptRecord
from magnetar.ids import EntryId

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Room:
    """What a reply can still take. Its first entry may be of any size."""

    entries: int
    size_bytes: int

    @property
    def is_left(self) -> bool:
        return self.entries > 0 and self.size_bytes > 0

    def take(self, offered: Iterable[StoredEntry], reply: list[StoredEntry]) -> None:
        """Append the entries that fit. After one that does not, no room is left."""
        for entry in offered:
            self.entries -= 1
            self.size_bytes -= len(entry.body)
            if reply and (self.entries < 0 or self.size_bytes < 0):
                return
            reply.append(entry)


class EntryReader:
    """Serves read requests. It returns NO_ENTRY only if the entry is certainly absent (R16)."""

    def __init__(
        self,
        table: LedgerTable,
        index: Index,
        files: LogFiles,
        limits: BookieLimits,
        counters: StorageCounters,
    ) -> None:
        self._table, self._index, self._files = table, index, files
        self._limits, self._counters = limits, counters
        self.damage_accepted = False
        """Whether a read for ledger recovery reports a damaged entry as absent.

        Recovery then closes the ledger before that entry. An operator sets this flag, which lasts
        until the bookie restarts.
        """

    def read(self, ledger: Ledger, request: ReadRequest) -> ReadReply:
        """Return consecutive entries, starting at the first requested id, or an error status."""
        entries: list[StoredEntry] = []
        status: Status | None = None
        if not ledger.deleted:
            try:
                self._gather(ledger, request, entries)
            except CorruptRecord as error:
                self._counters.corrupt_reads += 1
                _log.error("ledger %d: %s", ledger.ledger_id, error)
                status = Status.UNKNOWN
                if isinstance(error, DamagedRecord):
                    loss_accepted = request.fence and self.damage_accepted
                    status = Status.NO_ENTRY if loss_accepted else Status.DAMAGED
        if entries:
            self._counters.entries_read += len(entries)
            self._counters.read_bytes += sum(len(entry.body) for entry in entries)
            return ReadReply(Status.OK, tuple(entries))
        if status is None:
            status = self._negative(ledger)
        return ReadReply(status)

    def _gather(self, ledger: Ledger, request: ReadRequest, entries: list[StoredEntry]) -> None:
        """Read the requested entries and append them to the list `entries`, as far as they exist.

        Raises CorruptRecord at the first damaged record. The entries appended so far stay in the
        list.
        """
        room = _Room(
            min(request.max_entries, self._limits.max_read_entries),
            min(request.max_bytes, self._limits.max_read_bytes),
        )
        recent = ledger.recent
        while not entries or room.is_left:
            count = len(entries)
            entry_id = EntryId(request.first_entry_id + count)
            record = recent.get(entry_id)
            if record is None:
                self._gather_stored(ledger, entry_id, room, entries)
                if request.first_entry_id + len(entries) not in recent:
                    return  # the index has returned all that fits
            elif record.stage != PENDING:
                room.take(record.entries(entry_id), entries)
                self._counters.cache_hits += len(entries) - count
            if len(entries) == count:
                return

    def _gather_stored(
        self, ledger: Ledger, first: EntryId, room: _Room, entries: list[StoredEntry]
    ) -> None:
        locations = self._index.locate(ledger.ledger_id, first, room.entries, room.size_bytes)
        if entries and locations and locations[0].length > room.size_bytes:
            room.size_bytes = 0
            return
        first_ids: dict[Location, int] = {}
        for entry_id, location in enumerate(locations, first):
            first_ids.setdefault(location, entry_id)
        start = first - len(entries)
        found = self._files.read([*first_ids])
        for entry_id, (header, body) in zip(first_ids.values(), found, strict=True):
            require_entry(header, ledger.ledger_id, entry_id)
            if (wanted := EntryId(start + len(entries))) in header.entry_ids:
                room.take(LogRecord.copy_of(header, body).entries(wanted), entries)
            if not room.is_left:
                return

    def _negative(self, ledger: Ledger) -> Status:
        if self._table.in_limbo(ledger):
            return Status.UNKNOWN
        if ledger.deleted or not ledger.known:
            return Status.NO_LEDGER
        return Status.NO_ENTRY
