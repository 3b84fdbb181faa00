"""Log records that are not durable yet, and the requests that wait for them."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from bookie.counters import StorageCounters
from bookie.indexer import Indexer
from bookie.ledger_table import LedgerTable
from bookie.log import Log
from bookie.log_record import DROPPED, LOGGED, PENDING, LogItem, LogRecord
from bookie.record import RECORD_HEADER_BYTES, LogPosition, RecordKind
from bookie.record_batch import RecordBatch
from bookie.space import SpaceGuard
from ledger.wire import Status

_OK: Final = Status.OK  # looking up a member of an enum is slow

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
        self._records: dict[LogItem, None] = {}
        self._after_commit: list[Callable[[], None]] | None = None
        self.size_bytes = 0
        """The size of the records' bodies that are accepted but not durable yet."""
        self.count = 0
        """The number of records that are not durable yet, and of the batches that they are in."""
        self.log: Log | None = None
        self.accepting = False
        """Whether records are accepted: true after replay, until the bookie stops or fails."""

    def append(self, item: LogItem) -> None:
        """Write the record or batch with the next commit."""
        assert self.log is not None
        self._records[item] = None
        self.size_bytes += item.size_bytes - item.record_count * RECORD_HEADER_BYTES
        self.count += item.record_count + 1
        self.log.append(item)

    async def write(self, records: list[LogRecord]) -> bool:
        """Write control records, and return whether all of them became durable."""
        if not self.accepting:
            return False
        for record in records:
            self.append(record)
        statuses = [await self.settled(record) for record in records]
        return all(status is Status.OK for status in statuses)

    async def settled(self, record: LogItem) -> Status:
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

        record.waiters.append(settle)
        return await future

    def after_outcomes(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the records of the current commit have all been acknowledged.

        Outside a commit, call it in the next turn of the event loop.
        """
        if self._after_commit is None:
            asyncio.get_running_loop().call_soon(callback)
        else:
            self._after_commit.append(callback)

    def committed(self, items: list[LogItem], position: LogPosition) -> None:
        """Acknowledge the durable records, then queue them for indexing."""
        callbacks = self._after_commit = []
        for item in items:
            item.stage = LOGGED
            if isinstance(item, RecordBatch):
                for _, ledger, _, last, confirmed, _, _ in item.records:
                    if last > ledger.last_entry:
                        ledger.last_entry = last
                    if confirmed > ledger.last_add_confirmed:
                        ledger.last_add_confirmed = confirmed
                self._counters.adds += item.count
                self._counters.added_bytes += item.entry_bytes
            self._settle(item, _OK)
        self._after_commit = None
        for callback in callbacks:
            try:
                callback()
            except Exception:
                _log.exception("a callback that waited for a commit failed")
        self._indexer.put(items, position)

    def dropped(self, items: list[LogItem]) -> None:
        """Discard records that did not fit on the disk, and fail their requests with READ_ONLY."""
        for item in items:
            item.stage = DROPPED
            if isinstance(item, RecordBatch):
                item.forget()
            elif isinstance(item, LogRecord) and item.kind == RecordKind.LEDGER_STATE:
                self._table.unpin(item.ledger_id)
            self._settle(item, Status.READ_ONLY)
        self._space.disk_was_full()

    def log_failed(self, error: BaseException) -> None:
        """Fail all pending requests with UNKNOWN, and call `on_fatal` to end the process."""
        _log.critical("writing the log failed, so this process must exit: %s", error)
        self.accepting = False
        for item in [*self._records]:
            self._settle(item, Status.UNKNOWN)
        self._on_fatal(error)

    def _settle(self, item: LogItem, status: Status) -> None:
        if item in self._records:  # the log adds a record of its own to a new file
            del self._records[item]
            self.size_bytes -= item.size_bytes - item.record_count * RECORD_HEADER_BYTES
            self.count -= item.record_count + 1
        for waiter in item.waiters:
            try:
                waiter(status)
            except Exception:
                _log.exception("a callback that waited for a record failed")
        item.waiters.clear()
