"""Log records that are not durable yet, and the requests that wait for them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from bookie.counters import StorageCounters
from bookie.indexer import Indexer
from bookie.ledger_table import LedgerTable
from bookie.log import Log
from bookie.log_record import DROPPED, LOGGED, PENDING, LogRecord
from bookie.record import LogPosition, RecordKind
from bookie.space import SpaceGuard
from ledger.entry_group import table_bytes
from ledger.wire import Status
from magnetar.ids import EntryId

_log = logging.getLogger(__name__)


class PendingRecords:
    """Passes records to the log, and completes the waiting requests when the log reports back."""

    def __init__(
        self,
        table: LedgerTable,
        indexer: Indexer,
        space: SpaceGuard,
        counters: StorageCounters,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._table, self._indexer, self._space = table, indexer, space
        self._counters, self._on_fatal = counters, on_fatal
        self._records: dict[LogRecord, None] = {}
        self._after_commit: list[Callable[[], None]] | None = None
        self.size_bytes = 0
        """The number of bytes that are accepted but not durable yet."""
        self.log: Log | None = None
        self.accepting = False
        """Whether records are accepted: true after replay, until the bookie stops or fails."""

    @property
    def count(self) -> int:
        """The number of records that are not durable yet."""
        return len(self._records)

    def append(self, record: LogRecord) -> None:
        """Write the record with the next commit."""
        assert self.log is not None
        self._records[record] = None
        self.size_bytes += _counted_bytes(record)
        self.log.append(record)

    async def write(self, records: list[LogRecord]) -> bool:
        """Write control records, and return whether all of them became durable."""
        if not self.accepting:
            return False
        for record in records:
            self.append(record)
        statuses = [await self.settled(record) for record in records]
        return all(status is Status.OK for status in statuses)

    async def settled(self, record: LogRecord) -> Status:
        """Wait for the record's outcome.

        Return OK if it is durable, READ_ONLY if it was dropped, and UNKNOWN if the log failed.
        """
        if record.stage == DROPPED:
            return Status.READ_ONLY
        if record.stage != PENDING:
            return Status.OK
        future: asyncio.Future[Status] = asyncio.get_running_loop().create_future()

        def settle(status: Status) -> None:
            if not future.done():
                future.set_result(status)

        record.wait(settle)
        return await future

    def after_outcomes(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the records of the current commit have all been acknowledged.

        Outside a commit, call it in the next turn of the event loop.
        """
        if self._after_commit is None:
            asyncio.get_running_loop().call_soon(callback)
        else:
            self._after_commit.append(callback)

    def committed(self, records: list[LogRecord], position: LogPosition) -> None:
        """Acknowledge the durable records, then queue them for indexing."""
        callbacks = self._after_commit = []
        try:
            self._acknowledge(records)
        finally:
            self._after_commit = None
        for callback in callbacks:
            try:
                callback()
            except Exception:
                _log.exception("a callback that waited for a commit failed")
        self._indexer.put(records, position)

    def _acknowledge(self, records: list[LogRecord]) -> None:
        counters, pending, table = self._counters, self._records, self._table
        for record in records:
            record.stage = LOGGED
            if record in pending:
                del pending[record]
                self.size_bytes -= _counted_bytes(record)
            if record.kind == RecordKind.ADD:
                ledger = table.get(record.ledger_id)
                ledger.in_flight -= 1
                if (last := record.entry_id + record.count - 1) > ledger.last_entry:
                    ledger.last_entry = EntryId(last)
                if record.last_add_confirmed > ledger.last_add_confirmed:
                    ledger.last_add_confirmed = record.last_add_confirmed
                counters.adds += record.count
                counters.added_bytes += len(record.body) - table_bytes(record.count)
            self._notify(record, Status.OK)

    def dropped(self, records: list[LogRecord]) -> None:
        """Discard records that did not fit on the disk, and fail their requests with READ_ONLY."""
        for record in records:
            record.stage = DROPPED
            self._records.pop(record, None)
            self.size_bytes -= _counted_bytes(record)
            if record.kind == RecordKind.LEDGER_STATE:
                self._table.unpin(record.ledger_id)
                continue
            ledger = self._table.loaded(record.ledger_id)
            if ledger is not None and record.kind == RecordKind.ADD:
                ledger.in_flight -= 1
                ledger.forget(record)
        self._space.disk_was_full()
        for record in records:
            self._notify(record, Status.READ_ONLY)

    def log_failed(self, error: BaseException) -> None:
        """Fail all pending requests with UNKNOWN, and call `on_fatal` to end the process."""
        _log.critical("writing the log failed, so this process must exit: %s", error)
        self.accepting = False
        pending, self._records = self._records, {}
        for record in pending:
            self._notify(record, Status.UNKNOWN)
        self._on_fatal(error)

    def _notify(self, record: LogRecord, status: Status) -> None:
        try:
            record.settle(status)
        except Exception:
            _log.exception("a callback that waited for a record failed")


def _counted_bytes(record: LogRecord) -> int:
    """Return the number of bytes that the record adds to `PendingRecords.size_bytes`.

    A FILES record, which lists the log's files, counts as 0. Its body is rebuilt just before the
    write, so its size may change while it is pending.
    """
    return 0 if record.kind == RecordKind.FILES else len(record.body)
