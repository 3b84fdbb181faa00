"""Decides the outcome of each add in a request, and passes the accepted records to the log (R23).

An add that is admitted starts a `RecordBatch`. The adds after it join the batch as long as nothing
could refuse them. The first that might be refused ends the batch, and is examined in full.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from bookie.counters import StorageCounters
from bookie.index import Index
from bookie.indexer import Indexer
from bookie.ledger_table import Ledger, LedgerTable
from bookie.limits import BookieLimits
from bookie.log_files import LogFiles
from bookie.log_record import PENDING
from bookie.memory import RECORD_BYTES, MemoryShares
from bookie.pending import PendingRecords
from bookie.record import RECORD_HEADER_BYTES
from bookie.record_batch import RecordBatch
from bookie.space import SpaceGuard
from bookie.states import StoredStates
from bookie.stored_bodies import StoredBodies
from ledger.add_frames import BAD_DIGEST_FLAG, RECOVERY_FLAG, STATE_FLAG, AddRecords
from ledger.entry_group import table_bytes
from ledger.wire import AddRequest, OnStatus, Status
from magnetar.errors import CorruptRecord, DiskFailure
from magnetar.ids import EntryId

OnStatuses = Callable[[bytearray], None]
"""A callback for the `Status` of each add in a request."""

_NEW: Final = Status.NO_ENTRY  # result of `_repeated` for an entry that is not stored here
_MAX_COUNTED_BYTES: Final = 8 << 20
"""The most room that an add needs, since an entry may be larger than `max_pending_bytes`."""

_log = logging.getLogger(__name__)


class _Request:
    """How many adds of a request were examined, and their outcomes."""

    __slots__ = ("_on_done", "_statuses", "_unsettled", "number", "offset")

    def __init__(self, count: int, on_done: OnStatuses) -> None:
        self._on_done = on_done
        self._statuses = bytearray(count)
        self._unsettled = count
        self.number = 0
        """The next add to examine."""
        self.offset = 0
        """Where its record begins."""

    def settle(self, first: int, count: int, status: Status) -> None:
        """Record the outcome of `count` adds, and report all outcomes after the last one."""
        if status:
            self._statuses[first : first + count] = bytes([status]) * count
        self._unsettled -= count
        if not self._unsettled:
            self._on_done(self._statuses)


class Adds:
    """Accepts or refuses adds, whichever frame has carried them."""

    def __init__(
        self,
        *,
        table: LedgerTable,
        index: Index,
        files: LogFiles,
        pending: PendingRecords,
        indexer: Indexer,
        space: SpaceGuard,
        states: StoredStates,
        limits: BookieLimits,
        counters: StorageCounters,
    ) -> None:
        self._table = table
        self._index = index
        self._bodies = StoredBodies(files)
        self._pending = pending
        self._indexer = indexer
        self._space = space
        self._states = states
        self._limits = limits
        self._counters = counters
        self._shares = MemoryShares.of(limits.memory_budget_bytes)
        self._max_counted_bytes = min(_MAX_COUNTED_BYTES, self._shares.pending_bytes // 2)

    def store(self, records: AddRecords, on_done: OnStatuses) -> None:
        """Store the records, and call `on_done` once all of them have their outcome.

        That is immediately if each is refused or already durable, and otherwise after a commit.
        """
        count = len(records.headers)
        request = _Request(count, on_done)
        while (number := request.number) < count:
            _, _, extra_entries, length, ledger_id, entry_id, _, _, _ = records.headers[number]
            try:
                status = self._examine(records, request)
            except (CorruptRecord, DiskFailure) as error:
                _log.error("entry %d of ledger %d: %s", entry_id, ledger_id, error)
                status = Status.UNKNOWN
            if request.number == number:
                request.number += 1
                request.offset += RECORD_HEADER_BYTES + length
            if status is not None:
                if status is not Status.OK:
                    self._counters.adds_refused += extra_entries + 1
                request.settle(number, 1, status)

    def _examine(self, records: AddRecords, request: _Request) -> Status | None:
        """Handle the request's next add. Return its status, or None if it gets that later."""
        number = request.number
        _, _, extra_entries, length, ledger_id, entry_id, _, _, _ = records.headers[number]
        flags = records.flags[number]
        if not self._pending.accepting:
            return Status.UNKNOWN
        if flags & BAD_DIGEST_FLAG:
            return Status.BAD_REQUEST
        ledger = self._table.get(ledger_id)
        if ledger.fenced:
            if not flags & RECOVERY_FLAG:
                return Status.FENCED
            if ledger.latest_state.deleted:
                return Status.NO_LEDGER
        if entry_id <= ledger.highest or (extra_entries and not self._states.allows_groups()):
            add = records.request(number, request.offset)
            on_done = partial(request.settle, number, 1)
            if extra_entries:
                self._store_singly(add, on_done)
                return None
            if (known := self._repeated(ledger, add, on_done)) is not _NEW:
                return known
        space = self._space
        if space.refuses(length, recovery=flags & RECOVERY_FLAG > 0, state=flags & STATE_FLAG > 0):
            return Status.READ_ONLY
        if space.leaving and not ledger.fenced:  # a recovery chose it as a replacement
            return Status.READ_ONLY
        return self._append_if_room(records, request, ledger)

    def _append_if_room(
        self, records: AddRecords, request: _Request, ledger: Ledger
    ) -> Status | None:
        """Start a batch, unless its first add must wait for memory.

        Messages leave a reserve for the adds of recovery and of topic state.
        """
        limits, pending = self._limits, self._pending
        length = records.headers[request.number][3]
        reserve_bytes = self._shares.reserve_bytes if records.flags[request.number] else 0
        room_bytes = limits.max_pending_bytes + reserve_bytes - pending.size_bytes
        room_records = self._shares.pending_records + reserve_bytes // RECORD_BYTES - pending.count
        if (
            room_bytes < (0 if reserve_bytes else min(length, self._max_counted_bytes))
            or room_records <= 0
            or self._indexer.waiting_bytes > limits.max_unindexed_bytes + reserve_bytes
        ):
            return Status.OVERLOADED
        space = self._space
        space_bytes = 0 if space.leaving else space.left_bytes + length
        batch = self._collect(
            records,
            request,
            ledger,
            max_bytes=min(room_bytes, space_bytes, limits.max_commit_bytes),
            max_records=min(room_records, limits.max_commit_records),
        )
        space.left_bytes -= batch.size_bytes - length
        pending.append(batch)
        return None

    def _collect(
        self,
        records: AddRecords,
        request: _Request,
        admitted: Ledger,
        *,
        max_bytes: int,
        max_records: int,
    ) -> RecordBatch:
        """Return a batch of the next add, which is for `admitted`, and of those that can join it.

        The loop runs for every add, so it avoids calls of functions that are written in Python.
        """
        headers, all_flags, start = records.headers, records.flags, request.number
        flags = all_flags[start]
        batch = RecordBatch(is_message=not flags)
        taken, loaded = batch.records, self._table.loaded
        has_groups = self._table.node_state.has_groups
        offset = further_entries = tables_bytes = 0
        for number in range(start, min(len(headers), start + max_records)):
            _, _, extra_entries, length, ledger_id, first, confirmed, _, _ = headers[number]
            ledger = loaded(ledger_id)
            end = offset + RECORD_HEADER_BYTES + length
            if ledger is None or (
                taken
                and (
                    all_flags[number] != flags
                    or (ledger.fenced and ledger is not admitted)
                    or first <= ledger.highest
                    or end > max_bytes
                    or (extra_entries and not has_groups)
                )
            ):
                break
            last = first
            if extra_entries:
                last = EntryId(first + extra_entries)
                ledger.group_starts.append(first)
                further_entries += extra_entries
                tables_bytes += table_bytes(extra_entries + 1)
            record = ledger.recent[first] = batch, ledger, first, last, confirmed, offset, length
            if last > ledger.highest:
                ledger.highest = last
            ledger.known = True
            taken.append(record)
            offset = end
        encoded = records.data[request.offset : request.offset + offset]
        batch.finish(encoded, len(taken) + further_entries, tables_bytes)
        batch.waiters.append(partial(request.settle, start, len(taken)))
        request.number += len(taken)
        request.offset += offset
        return batch

    def _store_singly(self, group: AddRequest, on_done: OnStatus) -> None:
        """Store each entry of a group by itself, so that it is compared with what is stored (R22).

        The group gets the first status that is not OK.
        """
        self.store(
            AddRecords.of(group.singles()),
            lambda statuses: on_done(Status(next(filter(None, statuses), Status.OK))),
        )

    def _repeated(self, ledger: Ledger, add: AddRequest, on_done: OnStatus) -> Status | None:
        """Handle an add of an entry that may be stored already.

        Return `_NEW` if the entry is absent or damaged, None if it is waiting for its commit, and
        otherwise the status for the reply.
        """
        recent = ledger.recent_record(add.entry_id)
        if recent is not None:
            known = self._bodies.get(recent, ledger.ledger_id, add.entry_id)
        else:
            found = self._index.locate(ledger.ledger_id, add.entry_id, 1, 0)
            if not found:
                return _NEW
            try:
                known = self._bodies.get(found[0], ledger.ledger_id, add.entry_id)
            except CorruptRecord as error:
                _log.warning("replacing a damaged entry: %s", error)
                return _NEW
        if known != add.body:
            _log.error(
                "ledger %d: entry %d exists with different content", ledger.ledger_id, add.entry_id
            )
            return Status.BODY_CONFLICT
        # A repeated add may have a newer LAC than the stored copy; that is no conflict.
        if add.last_add_confirmed > ledger.last_add_confirmed:
            ledger.last_add_confirmed = add.last_add_confirmed
        if recent is not None and recent[0].stage == PENDING:
            recent[0].waiters.append(on_done)
            return None
        return Status.OK
