"""Writes log records to the index in small batches, once they are durable and acknowledged."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Final

from bookie.catch_up import catch_up
from bookie.index import Index, IndexBatch
from bookie.ledger_state import LedgerState, NodeState
from bookie.ledger_table import LedgerTable
from bookie.limits import BookieLimits
from bookie.log_files import LogFiles
from bookie.log_record import INDEXED, LogRecord
from bookie.record import Location, LogPosition, RecordKind
from magnetar.errors import StorageError

CACHED_OVERHEAD_BYTES: Final = 400
"""The memory that a cached entry uses besides its body."""
GROUPED_OVERHEAD_BYTES: Final = 100
"""The same for each further entry of a group."""
FLUSH_RECORDS: Final = 50_000
"""The records between two flushes of the index. Small ones take long to replay for their bytes."""

_log = logging.getLogger(__name__)


class Indexer:
    """Writes records to the index. Until a record is indexed, it stays readable in memory."""

    def __init__(
        self,
        index: Index,
        files: LogFiles,
        table: LedgerTable,
        limits: BookieLimits,
        on_state: Callable[[bool], None],
    ) -> None:
        self._index = index
        self._files = files
        self._table = table
        self._limits = limits
        self._on_state = on_state
        self._waiting: deque[LogRecord | LogPosition] = deque()
        self._scheduled = False
        self._pause: asyncio.TimerHandle | None = None
        self._cached: deque[LogRecord] = deque()
        self._since_flush_bytes = 0
        self._since_flush_records = 0
        self.waiting_bytes = 0
        self.cached_bytes = 0
        self.failing = False
        self.position: LogPosition | None = index.position()
        self.reopenings = 0
        """How often the index was reopened, which may lose what was not flushed."""

    def put(self, records: list[LogRecord], position: LogPosition) -> None:
        """Queue the records of a commit for the next index batch."""
        self._waiting.extend(records)
        self._waiting.append(position)
        for record in records:
            self.waiting_bytes += len(record.body)
        if not self.failing:
            self._schedule()

    def write_all(self) -> None:
        """Write all waiting records now. Raises StorageError."""
        self._end_pause()
        while self._waiting:
            self._write_some()

    def kill(self) -> None:
        """Stop writing to the index, as in a crash."""
        self._scheduled = True
        self._end_pause()

    async def retry(self) -> None:
        """Reopen the index after a failure, and restore its lost batches from the log."""
        if not self.failing or self._scheduled or self._pause is not None:
            return
        # The first records of the next commit may have been written, and would be lost too.
        ends = (item for item in self._waiting if isinstance(item, LogPosition))
        reached = next(ends, self.position)
        self.reopenings += 1
        try:
            self._index.reopen(reached)
            if reached is not None:
                _log.warning("bringing the index up to date from the log")
                await catch_up(self._index, self._files, reached)
        except StorageError as error:
            _log.warning("the index cannot be written yet: %s", error)
            return
        self._schedule()

    # internals

    def _schedule(self) -> None:
        """Schedule a write, immediately if a full batch is waiting and otherwise after a pause."""
        if self._scheduled:
            return
        loop = asyncio.get_running_loop()
        if len(self._waiting) >= self._limits.index_batch_records:
            self._scheduled = True
            self._end_pause()
            loop.call_soon(self._write_scheduled)
        elif self._pause is None:
            self._pause = loop.call_later(self._limits.index_pause_s, self._write_scheduled)

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None

    def _write_scheduled(self) -> None:
        self._scheduled = False
        self._end_pause()
        try:
            self._write_some()
        except StorageError as error:
            # No data is lost: the records stay in memory and in the log.
            _log.error("%s; refusing messages until the index can be written again", error)
            self.failing = True
            self._on_state(True)
            return
        if self.failing:
            self.failing = False
            self._on_state(False)
        if self._waiting:
            self._schedule()

    def _write_some(self) -> None:
        taken: list[LogRecord | LogPosition] = []
        batch = IndexBatch()
        waiting = self._waiting
        while waiting and len(batch.locations) < self._limits.index_batch_records:
            item = waiting.popleft()
            taken.append(item)
            if isinstance(item, LogPosition):
                batch.position = item
            elif item.kind == RecordKind.ADD:
                location = Location(item.file_id, item.offset, len(item.body))
                batch.add(item.ledger_id, item.entry_ids, location)
            else:
                self._add_state(batch, item)
        try:
            self._files.usage.write(batch)
        except StorageError:
            waiting.extendleft(reversed(taken))
            raise
        self._written(taken, batch)

    def _add_state(self, batch: IndexBatch, record: LogRecord) -> None:
        if record.kind == RecordKind.LEDGER_STATE:
            with_state = self._files.ledgers_with_state.get(record.file_id)
            if with_state is not None:
                with_state.append(record.ledger_id)
            state = LedgerState.decode(record.body)
            known = batch.states.get(record.ledger_id) or self._index.state(record.ledger_id)
            if known is not None:
                state = state.merged(LedgerState.decode(known))
            batch.states[record.ledger_id] = state.encode()
            if state.deleted:
                batch.forgotten.append(record.ledger_id)
        elif record.kind == RecordKind.NODE_STATE:
            node_state = NodeState.decode(record.body)
            known = batch.node_state or self._index.node_state()
            if known is not None:
                node_state = node_state.merged(NodeState.decode(known))
            batch.node_state = node_state.encode()
        elif record.kind == RecordKind.FILES:
            batch.files = record.body

    def _written(self, taken: list[LogRecord | LogPosition], batch: IndexBatch) -> None:
        if batch.position is not None:
            self.position = batch.position
        for item in taken:
            if isinstance(item, LogPosition):
                continue
            size = len(item.body)
            item.stage = INDEXED
            self.waiting_bytes -= size
            self._since_flush_bytes += size
            self._since_flush_records += 1
            if item.kind == RecordKind.ADD:
                self.cached_bytes += _cached_bytes(item)
                self._cached.append(item)
            elif item.kind == RecordKind.LEDGER_STATE:
                self._table.unpin(item.ledger_id)
        self.evict(self._limits.cache_bytes)
        if (
            self._since_flush_bytes >= self._limits.index_flush_bytes
            or self._since_flush_records >= FLUSH_RECORDS
        ):
            self._since_flush_records = 0
            self._since_flush_bytes = 0
            self._index.flush_soon()

    def evict(self, trim_to_bytes: int) -> None:
        """Shrink the cache of the newest entries to at most `trim_to_bytes`."""
        while self._cached and self.cached_bytes > trim_to_bytes:
            record = self._cached.popleft()
            self.cached_bytes -= _cached_bytes(record)
            if (ledger := self._table.loaded(record.ledger_id)) is not None:
                ledger.forget(record)


def _cached_bytes(record: LogRecord) -> int:
    return len(record.body) + CACHED_OVERHEAD_BYTES + (record.count - 1) * GROUPED_OVERHEAD_BYTES
