"""Reads recent entries from memory, and older entries from the log files through the index."""

from __future__ import annotations

import logging

from bookie.counters import StorageCounters
from bookie.index import Index
from bookie.ledger_table import Ledger, LedgerTable
from bookie.limits import BookieLimits
from bookie.log import PENDING
from bookie.log_files import DamagedRecord, LogFiles
from ledger.wire import ReadReply, ReadRequest, Status, StoredEntry
from magnetar.errors import CorruptRecord
from magnetar.ids import EntryId

_log = logging.getLogger(__name__)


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
        recent = ledger.recent
        entry_limit = min(request.max_entries, self._limits.max_read_entries)
        bytes_left = min(request.max_bytes, self._limits.max_read_bytes)
        entry_id = request.first_entry_id
        while len(entries) < entry_limit and (bytes_left > 0 or not entries):
            record = recent.get(entry_id)
            if record is None:
                count = len(entries)
                bytes_left = self._gather_stored(
                    ledger, entry_id, entry_limit - count, bytes_left, entries
                )
                if len(entries) == count:
                    return
                entry_id = EntryId(entries[-1].entry_id + 1)
                continue
            size = len(record.body)
            if record.stage == PENDING or (entries and size > bytes_left):
                return
            entries.append(
                StoredEntry(entry_id, record.last_add_confirmed, record.body, record.digest)
            )
            self._counters.cache_hits += 1
            bytes_left -= size
            entry_id = EntryId(entry_id + 1)

    def _gather_stored(
        self,
        ledger: Ledger,
        first: EntryId,
        entry_limit: int,
        bytes_left: int,
        entries: list[StoredEntry],
    ) -> int:
        if entries and bytes_left <= 0:
            return 0
        locations = self._index.locate(ledger.ledger_id, first, entry_limit, bytes_left)
        if entries and locations and locations[0].length > bytes_left:
            return 0
        expected = first
        for header, body in self._files.read(locations):
            if header.ledger_id != ledger.ledger_id or header.entry_id != expected:
                raise CorruptRecord(f"the index points to the wrong record for entry {expected}")
            entries.append(StoredEntry(expected, header.last_add_confirmed, body, header.digest))
            bytes_left -= len(body)
            expected = EntryId(expected + 1)
        return bytes_left

    def _negative(self, ledger: Ledger) -> Status:
        if self._table.in_limbo(ledger):
            return Status.UNKNOWN
        if ledger.deleted or not ledger.known:
            return Status.NO_LEDGER
        return Status.NO_ENTRY
