"""Writes log records to the index, some time after they are durable and acknowledged (R24).

Records wait until no more arrive, until there are many, or for `max_index_delay_s`. They are then
written in small steps, one in each turn of the event loop. The counters of their ledgers' bytes
cost more than their locations, so the steps add them up and only the last one writes them. The log
position goes with the counters, because a replay from there counts the later records again.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from bookie.catch_up import catch_up
from bookie.index import Index, IndexBatch
from bookie.ledger_state import LedgerState, NodeState
from bookie.ledger_table import LedgerTable
from bookie.limits import BookieLimits
from bookie.log_files import LogFiles
from bookie.log_record import INDEXED, LogItem, LogRecord
from bookie.record import RECORD_HEADER_BYTES, FileId, Location, LogPosition, RecordKind
from bookie.record_batch import BatchedRecord, RecordBatch
from magnetar.errors import StorageError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock, yield_to_loop

MAX_WAITING_ENTRIES: Final = 4_096
MAX_WAITING_BYTES: Final = 8 << 20
"""With this much waiting, indexing starts at once."""
_MAX_UNCOUNTED_LEDGERS: Final = 256
"""With this many changed counters, a step writes them although more records are waiting."""
FLUSH_RECORDS: Final = 50_000
"""The records between two flushes of the index. Small ones take long to replay for their bytes."""

_Sizes = dict[FileId, dict[LedgerId, int]]

_log = logging.getLogger(__name__)


class Indexer:
    """Writes records to the index. Until a record is indexed, it stays readable in memory."""

    def __init__(
        self,
        index: Index,
        files: LogFiles,
        table: LedgerTable,
        limits: BookieLimits,
        clock: Clock,
        on_state: Callable[[bool], None],
    ) -> None:
        self._index = index
        self._files = files
        self._table = table
        self._limits = limits
        self._clock = clock
        self._on_state = on_state
        self._max_waiting_bytes = min(MAX_WAITING_BYTES, limits.max_unindexed_bytes // 4)
        self._waiting: deque[LogItem | LogPosition] = deque()
        self._waiting_entries = 0
        self._written_records = 0
        """How many records of the first waiting batch are in the index."""
        self._uncounted: _Sizes = {}
        """The bytes of the indexed records that the index's counters lack."""
        self._uncounted_entries = 0
        self._reached: LogPosition | None = None
        """The end of the last commit that is indexed, if `position` is still before it."""
        self._scheduled = False
        self._is_killed = False
        self._pause: asyncio.TimerHandle | None = None
        self._has_grown = False
        self._cached: deque[RecordBatch] = deque()
        self._since_flush_bytes = 0
        self._since_flush_records = 0
        self.waiting_bytes = 0
        self.cached_bytes = 0
        self.failing = False
        self.position: LogPosition | None = index.position()
        self.reopenings = 0
        """How often the index was reopened, which may lose what was not flushed."""

    def put(self, items: Sequence[LogItem], position: LogPosition) -> None:
        """Queue the records of a commit."""
        self._waiting += items
        self._waiting.append(position)
        for item in items:
            self.waiting_bytes += item.size_bytes
            self._waiting_entries += item.count
        self._has_grown = True
        if self.failing or self._scheduled:
            return
        if (
            self._waiting_entries >= MAX_WAITING_ENTRIES
            or self.waiting_bytes >= self._max_waiting_bytes
        ):
            self._schedule()
        elif self._pause is None:
            deadline_s = self._clock.monotonic_s() + self._limits.max_index_delay_s
            self._start_pause(self._limits.index_pause_s, deadline_s)

    def waiting_memory_bytes(self) -> int:
        """Return the memory of the records that are not indexed yet."""
        return sum(
            item.memory_bytes if isinstance(item, RecordBatch) else item.size_bytes
            for item in self._waiting
            if isinstance(item, LogItem)
        )

    def uncounted_bytes(self) -> int:
        """Return the size of the durable ADD records that the index's counters lack."""
        batches = [item for item in self._waiting if isinstance(item, RecordBatch)]
        size_bytes = sum(batch.size_bytes for batch in batches)
        if self._written_records:
            _, _, _, _, _, written_bytes, _ = batches[0].records[self._written_records]
            size_bytes -= written_bytes
        return size_bytes + sum(sum(sizes.values()) for sizes in self._uncounted.values())

    async def write_waiting(self) -> None:
        """Index the records that are durable now, in several turns, unless the index fails."""
        if not self._waiting:
            return
        end = self._waiting[-1]
        assert isinstance(end, LogPosition)
        while self._waiting and not (self.failing or self._is_killed):
            if self.position is not None and self.position >= end:
                return
            self._try_to_write()
            await yield_to_loop()

    def write_all(self) -> None:
        """Write all waiting records now. Raises StorageError."""
        self._end_pause()
        while self._waiting:
            self._write_some()

    def kill(self) -> None:
        """Stop writing to the index, as in a crash."""
        self._scheduled = self._is_killed = True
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
            self._uncounted, self._reached = {}, None  # `catch_up` counts these records
            if reached is not None:
                _log.warning("bringing the index up to date from the log")
                await catch_up(self._index, self._files, reached)
        except StorageError as error:
            _log.warning("the index cannot be written yet: %s", error)
            return
        self._schedule()

    # internals

    def _start_pause(self, pause_s: float, deadline_s: float) -> None:
        self._has_grown = False
        loop = asyncio.get_running_loop()
        self._pause = loop.call_later(pause_s, self._paused, pause_s, deadline_s)

    def _paused(self, pause_s: float, deadline_s: float) -> None:
        """Each further pause is twice as long, because waking up costs about as much as an add."""
        left_s = deadline_s - self._clock.monotonic_s()
        if self._has_grown and left_s > self._limits.index_pause_s:
            self._start_pause(min(2 * pause_s, left_s), deadline_s)
        else:
            self._write_scheduled()

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._end_pause()
            asyncio.get_running_loop().call_soon(self._write_scheduled)

    def _write_scheduled(self) -> None:
        if self._is_killed:
            return
        self._scheduled = False
        self._end_pause()
        if self._try_to_write() and self._waiting:
            self._schedule()

    def _try_to_write(self) -> bool:
        try:
            self._write_some()
        except StorageError as error:
            # No data is lost: the records stay in memory and in the log.
            _log.error("%s; refusing messages until the index can be written again", error)
            self._end_pause()
            self.failing = True
            self._on_state(True)
            return False
        if self.failing:
            self.failing = False
            self._on_state(False)
        return True

    def _write_some(self) -> None:
        """Write the next `index_batch_records` entries. If that fails, nothing has changed."""
        batch = IndexBatch()
        sizes = {file_id: dict(by_ledger) for file_id, by_ledger in self._uncounted.items()}
        reached, written_records, taken = self._reached, self._written_records, 0
        max_entries, entries = self._limits.index_batch_records, 0
        has_others = False
        for item in self._waiting:
            if isinstance(item, LogPosition):
                reached = item
            elif entries >= max_entries:
                break
            elif isinstance(item, RecordBatch):
                by_ledger = sizes.setdefault(item.file_id, {})
                records = item.records[written_records : written_records + max_entries - entries]
                added, added_entries = _add_records(
                    batch, records, by_ledger, max_entries - entries
                )
                written_records += added
                entries += added_entries
                if written_records < item.record_count:
                    break
                written_records = 0
            elif isinstance(item, LogRecord):
                self._add_record(batch, item)
                entries += item.count
                has_others = True
            taken += 1
        entries += self._uncounted_entries
        if (
            taken == len(self._waiting)
            or has_others  # a deletion needs the counters of its ledger
            or entries >= 2 * MAX_WAITING_ENTRIES
            or sum(map(len, sizes.values())) >= _MAX_UNCOUNTED_LEDGERS
        ):
            _add_sizes(batch, sizes)
            batch.position, reached, sizes, entries = reached, None, {}, 0
        self._files.usage.write(batch)
        self._uncounted, self._uncounted_entries = sizes, entries
        self._reached, self._written_records = reached, written_records
        self._written(taken, batch.position)

    def _add_record(self, batch: IndexBatch, record: LogRecord) -> None:
        if record.kind == RecordKind.ADD:  # copied from the end of the log at startup
            location = Location(record.file_id, record.offset, len(record.body))
            batch.add(record.ledger_id, record.entry_ids, location)
        elif record.kind == RecordKind.LEDGER_STATE:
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

    def _written(self, taken: int, position: LogPosition | None) -> None:
        for _ in range(taken):
            item = self._waiting.popleft()
            if isinstance(item, LogPosition):
                continue
            item.stage = INDEXED
            self.waiting_bytes -= item.size_bytes
            self._waiting_entries -= item.count
            self._since_flush_bytes += item.size_bytes
            self._since_flush_records += item.record_count
            if isinstance(item, RecordBatch):
                self.cached_bytes += item.memory_bytes
                self._cached.append(item)
            elif isinstance(item, LogRecord) and item.kind == RecordKind.LEDGER_STATE:
                self._table.unpin(item.ledger_id)
        self.evict(self._limits.cache_bytes)
        if position is None:
            return
        self.position = position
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
            batch = self._cached.popleft()
            self.cached_bytes -= batch.memory_bytes
            batch.forget()


def _add_records(
    batch: IndexBatch, records: list[BatchedRecord], sizes: dict[LedgerId, int], max_entries: int
) -> tuple[int, int]:
    """Add records of one `RecordBatch`, and return the numbers of records and entries added.

    It stops early after a group with which `max_entries` is reached.
    """
    file_id, start = records[0][0].file_id, records[0][0].offset
    count = further_entries = 0
    for _, ledger, first, last, _, offset, length in records:
        count += 1
        ledger_id = ledger.ledger_id
        sizes[ledger_id] = sizes.get(ledger_id, 0) + RECORD_HEADER_BYTES + length
        if first == last:
            batch.locations.append((ledger_id, first, (file_id, start + offset, length)))
            continue
        batch.groups.append((ledger_id, range(first, last + 1), (file_id, start + offset, length)))
        further_entries += last - first
        if count + further_entries >= max_entries:
            break
    return count, count + further_entries


def _add_sizes(batch: IndexBatch, sizes: _Sizes) -> None:
    added = batch.added_bytes
    for file_id, by_ledger in sizes.items():
        for ledger_id, size_bytes in by_ledger.items():
            added[file_id, ledger_id] = added.get((file_id, ledger_id), 0) + size_bytes
