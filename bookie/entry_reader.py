"""Reads recent entries from memory, and older entries from the log files through the index."""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from bookie.counters import StorageCounters
from bookie.index import Index
from bookie.ledger_table import Ledger, LedgerTable
from bookie.limits import BookieLimits
from bookie.log_files import DamagedRecord, LogFiles
from bookie.log_record import PENDING, LogRecord, require_entry
from bookie.memory import ReadMemory
from bookie.record import Location
from bookie.record_batch import copy_record
from ledger.wire import LedgerEntry, ReadReply, ReadRequest, Status, StripeFilter
from magnetar.errors import CorruptRecord
from magnetar.ids import EntryId, LedgerId

MAX_DAMAGED_ENTRIES: Final = 1_024
"""The most damaged entries that a bookie remembers. A scrub finds the others."""

_log = logging.getLogger(__name__)


class NeedsMemory(Exception):
    """A read must wait for memory. It then starts again, because its records may have moved."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes = size_bytes


@dataclass(slots=True)
class _Room:
    """What a reply can still take. Its first entry may be of any size."""

    entries: int
    size_bytes: int
    entry_ids: Sequence[int]
    """The ids of the whole reply."""
    stripes: StripeFilter | None

    @property
    def is_left(self) -> bool:
        return self.entries > 0 and self.size_bytes > 0

    def take(self, offered: Iterable[LedgerEntry], reply: list[LedgerEntry]) -> None:
        """Append the entries that fit. After one that does not, no room is left."""
        for entry in offered:
            if self.stripes is not None and not self.stripes.includes(entry.entry_id):
                continue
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
        self.damaged_entries: dict[tuple[LedgerId, EntryId], str] = {}
        """The entries that were found to be damaged or unreadable, each with the cause."""
        self.on_damage: Callable[[], None] = lambda: None

    def note_damage(self, ledger_id: LedgerId, entry_id: EntryId, cause: str) -> None:
        damaged = self.damaged_entries
        if (ledger_id, entry_id) not in damaged and len(damaged) < MAX_DAMAGED_ENTRIES:
            damaged[ledger_id, entry_id] = cause
            self.on_damage()

    async def prefetch(self, ledger: Ledger, request: ReadRequest) -> None:
        """Load the part of the index that the request needs."""
        first = request.first_entry_id
        if ledger.recent_record(first) is None:
            end = first + min(request.max_entries, self._limits.max_read_entries)
            await self._index.prefetch(ledger.ledger_id, range(first, min(end, ledger.highest + 1)))

    async def read(
        self, ledger: Ledger, request: ReadRequest, memory: ReadMemory | None
    ) -> ReadReply:
        """Return the requested entries, starting at the first one, or an error status.

        It waits only for records that the index has, so an absence is decided in one step (R16).
        Raises NeedsMemory.
        """
        entries: list[LedgerEntry] = []
        status: Status | None = None
        if not ledger.deleted:
            try:
                await self._gather(ledger, request, entries, memory)
            except CorruptRecord as error:
                self._counters.corrupt_reads += 1
                _log.error("ledger %d: %s", ledger.ledger_id, error)
                status = Status.UNKNOWN
                if isinstance(error, DamagedRecord):
                    loss_accepted = request.fence and self.damage_accepted
                    status = Status.NO_ENTRY if loss_accepted else Status.DAMAGED
                    if not entries:
                        self.note_damage(ledger.ledger_id, request.first_entry_id, str(error))
                    if loss_accepted and not entries:
                        _log.error(
                            "giving up entries %d to %d of ledger %d, because of --accept-loss",
                            request.first_entry_id,
                            ledger.last_entry,
                            ledger.ledger_id,
                        )
        if entries:
            self._counters.entries_read += len(entries)
            self._counters.read_bytes += sum(len(entry.body) for entry in entries)
            return ReadReply(Status.OK, tuple(entries))
        if status is None:
            status = self._negative(ledger)
        return ReadReply(status)

    async def _gather(
        self,
        ledger: Ledger,
        request: ReadRequest,
        entries: list[LedgerEntry],
        memory: ReadMemory | None,
    ) -> None:
        """Read the requested entries and append them to the list `entries`, as far as they exist.

        Raises CorruptRecord at the first damaged record. The entries appended so far stay in the
        list.
        """
        first = request.first_entry_id
        span = range(first, first + min(request.max_entries, self._limits.max_read_entries))
        entry_ids = span if request.stripes is None else [*filter(request.stripes.includes, span)]
        room = _Room(
            entries=len(entry_ids),
            size_bytes=min(request.max_bytes, self._limits.max_read_bytes),
            entry_ids=entry_ids,
            stripes=request.stripes,
        )
        while not entries or room.is_left:
            count = len(entries)
            entry_id = EntryId(entry_ids[count])
            record = ledger.recent_record(entry_id)
            if record is None:
                await self._gather_stored(
                    ledger, entry_id, room, entries, memory, urgent=request.fence
                )
                if not room.is_left or not ledger.recent_record(entry_ids[len(entries)]):
                    return  # the index has returned all that fits
            elif record[0].stage != PENDING:
                room.take(copy_record(record).entries(entry_id), entries)
                self._counters.cache_hits += len(entries) - count
            if len(entries) == count:
                return

    async def _gather_stored(
        self,
        ledger: Ledger,
        first: EntryId,
        room: _Room,
        entries: list[LedgerEntry],
        memory: ReadMemory | None,
        *,
        urgent: bool,
    ) -> None:
        locations = self._index.locate(
            ledger.ledger_id, first, room.entries, room.size_bytes, room.stripes
        )
        if entries and locations and locations[0].length > room.size_bytes:
            room.size_bytes = 0
            return
        first_ids: dict[Location, int] = {}
        for entry_id, location in zip(room.entry_ids[len(entries) :], locations, strict=False):
            first_ids.setdefault(location, entry_id)
        if not first_ids:
            return
        size_bytes = sum(location.length for location in first_ids)
        if memory is not None and not memory.try_take(size_bytes):
            if entries:
                return
            raise NeedsMemory(size_bytes)
        found = await self._files.fetch([*first_ids], urgent=urgent)
        for entry_id, (header, body) in zip(first_ids.values(), found, strict=True):
            require_entry(header, ledger.ledger_id, entry_id)
            if (wanted := EntryId(room.entry_ids[len(entries)])) in header.entry_ids:
                room.take(LogRecord.copy_of(header, body).entries(wanted), entries)
            if not room.is_left:
                return

    def _negative(self, ledger: Ledger) -> Status:
        if self._table.in_limbo(ledger):
            return Status.UNKNOWN
        if ledger.deleted or not ledger.known:
            return Status.NO_LEDGER
        return Status.NO_ENTRY
