"""The storage engine of a bookie.

It uses only the injected disk, index and clock, never sockets, threads or real time.

    add ──> refuse? ──> log (commit) ──> acknowledge ──> index
             |  fenced, repeated, full, overloaded        |
    read ────┴── recent entries (logged or cached), then the index, then the log files

R4: An add is acknowledged only once its commit is synced to disk.

R9: Normal adds are refused from the moment a fence request arrives. The fence is a log record, and
the response waits for its commit. Commits are ordered, so by then every add that was accepted
before the fence has its final outcome.

R24: A record is indexed some time after it was acknowledged. Until then it is among the recent
entries of its ledger, which stays in memory.

R16: NO_ENTRY is returned only if the entry is certainly absent. It is not returned for a damaged
record, after an unrepaired data loss, or for an entry whose commit is in progress.
"""

import asyncio
import logging
import random
import sys
from collections.abc import AsyncIterator, Callable
from itertools import count
from typing import Final

from bookie.adds import Adds
from bookie.counters import StorageCounters
from bookie.entry_reader import EntryReader, NeedsMemory
from bookie.index import Index
from bookie.indexer import Indexer
from bookie.ledger_state import LedgerState, NodeState
from bookie.ledger_table import Ledger, LedgerTable
from bookie.limits import BookieLimits
from bookie.log import Log, files_record
from bookie.log_files import LogFiles, file_name
from bookie.log_pass import ReplayOutcome
from bookie.log_record import PENDING, LogRecord
from bookie.loss import handle_loss
from bookie.memory import LEDGER_BYTES, RECORD_BYTES, MemoryShares, ReadMemory, ReadPool
from bookie.pending import PendingRecords
from bookie.record import LOG_START, FileId, Location, LogPosition, RecordKind
from bookie.replay import Replay
from bookie.space import SpaceGuard
from bookie.states import StoredStates
from bookie.unread import UnreadParts
from ledger.add_frames import AddRecords
from ledger.wire import (
    AddRequest,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
)
from magnetar.errors import CorruptRecord, DiskFailure, StorageError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock, yield_to_loop
from magnetar.runtime.disk import Disk
from serverlib.background_work import BackgroundWork, Job
from serverlib.in_turns import in_turns

_CHECKS_PER_LISTING: Final = 5
_LOCATE_BATCH_SIZE: Final = 256

_log = logging.getLogger(__name__)


FENCES_OF_MANY_LOADS: Final = 16
"""A new owner fences a topic's open ledgers, so many fences show that brokers load topics."""


class BookieStorage:
    """Stores entries of ledgers on one disk."""

    def __init__(
        self,
        disk: Disk,
        index: Index,
        clock: Clock,
        random_: random.Random,
        limits: BookieLimits | None = None,
        *,
        on_fatal: Callable[[BaseException], None] = lambda _: None,
        on_read_only: Callable[[bool], None] = lambda _: None,
        cpu_s: Callable[[], float] | None = None,
    ) -> None:
        """Create the storage without starting it.

        `on_fatal` is called after a disk failure. It must end the process, because the contents of
        the disk are then unknown.
        """
        self._disk = disk
        self.index = index
        self.clock = clock
        self._random = random_
        self.limits = self._limits = (limits or BookieLimits()).fitted(disk.total_bytes())
        self.shares = MemoryShares.of(self._limits.memory_budget_bytes)
        self.read_pool = ReadPool(self.shares.read_bytes)
        self.recovery_pool = ReadPool(self.shares.reserve_bytes)
        self.files = LogFiles(disk)
        self._table = LedgerTable(index, self.files, self._limits.max_ledgers_in_memory)
        self.space = SpaceGuard(disk, self._limits, on_read_only, lambda: self.pending.size_bytes)
        self.indexer = Indexer(
            index, self.files, self._table, self._limits, clock, self.space.index_fails
        )
        self._space_watch: asyncio.Task[None] | None = None
        self.counters = counters = StorageCounters()
        self.background = BackgroundWork(
            clock,
            cpu_s=cpu_s,
            requests=lambda: counters.adds,
            loads=lambda: counters.fences // FENCES_OF_MANY_LOADS,
        )
        self.pending = PendingRecords(
            self._table, self.indexer, self.space, self.counters, on_fatal
        )
        self.states = StoredStates(self._table, index, self.pending, clock, self.counters)
        self.reader = EntryReader(self._table, index, self.files, self._limits, self.counters)
        self.adds = Adds(
            table=self._table,
            index=index,
            files=self.files,
            pending=self.pending,
            indexer=self.indexer,
            space=self.space,
            states=self.states,
            limits=self._limits,
            counters=self.counters,
        )
        self.unread = UnreadParts(self.files)
        self.outcome = ReplayOutcome()

    # starting and stopping

    async def start(
        self, reported_mark: LogPosition = LOG_START, *, only_copy: bool = False
    ) -> None:
        """Replay the log and start a new log file.

        `reported_mark` is the position that this bookie last reported as synced. If the log ends
        before that position, data was lost.
        """
        await self.files.open_present()
        self.files.reserve(reported_mark.file_id)
        self.unread.load()
        replay = Replay(self.files, self.index, reported_mark, self.unread.contains)
        outcome = self.outcome = await replay.run(only_copy=only_copy)
        for (ledger_id, entry_id), cause in outcome.corrupt_entries.items():
            self.reader.note_damage(ledger_id, entry_id, cause)
        node_state = outcome.node_state
        for record in outcome.carried:
            if record.kind == RecordKind.NODE_STATE:
                node_state = node_state.merged(NodeState.decode(record.body))
        # These are in the first commit, after which the log counts as complete again.
        loss_records = []
        if (recalled := self.unread.recall(node_state)) != node_state:
            node_state = recalled
            loss_records.append(LogRecord.control(RecordKind.NODE_STATE, recalled.encode()))
        if outcome.limbo:
            self.unread.add(outcome, node_state)
            node_state, loss_record = handle_loss(outcome, node_state, only_copy=only_copy)
            loss_records.append(loss_record)
        await self.unread.save()
        node_state = await self.unread.read_again(self.index, outcome, node_state)
        carried = [*loss_records, *outcome.carried]
        self._table.set_node_state(node_state)
        log = self.pending.log = Log(
            self.files,
            self.pending,
            self.clock,
            self._random,
            self._limits,
            sequence=outcome.next_sequence,
            mark=outcome.mark,
        )
        await log.begin(carried)
        await self._cut_tail(outcome)
        await self.unread.save()
        await log.unpin()
        await self.files.usage.drop_files(kept=self.files)
        self.indexer.put([*carried, files_record(self.files)], log.durable)
        self.indexer.write_all()
        self.index.flush()
        self.pending.accepting = True
        self.space.check()
        self._space_watch = asyncio.create_task(self._watch_space(), name="bookie space")

    async def stop(self) -> None:
        """Commit and index all accepted records. The caller must close the index."""
        self.pending.accepting = False
        if self._space_watch is not None:
            self._space_watch.cancel()
        if self.pending.log is not None:
            await self.pending.log.stop()
            try:
                self.indexer.write_all()
                self.index.flush()
            except StorageError as error:
                _log.warning("%s; the next start will replay the log", error)
        self.indexer.evict(0)
        self.files.close()

    def kill(self) -> None:
        """Stop as in a crash, without further writes or responses. The simulator uses this."""
        self.pending.accepting = False
        if self._space_watch is not None:
            self._space_watch.cancel()
        self.indexer.kill()
        if self.pending.log is not None:
            self.pending.log.kill()

    async def _cut_tail(self, outcome: ReplayOutcome) -> None:
        """Remove the tail of the old log, which a crash may have left half written.

        The tail's intact records must already be durable in the new log file.
        """
        for file_id, offset in outcome.cuts:
            if file_id in self.files and self.files[file_id].size_bytes > offset:
                await self.files[file_id].truncate_and_sync(offset)
        for file_id in outcome.leftovers:
            await self.files.unlink(file_id)

    # adds

    def add(self, request: AddRequest, on_done: Callable[[Status], None]) -> None:
        """Store an entry or a group of entries, and call `on_done` once with the outcome.

        The callback runs immediately if the add is refused or the entry is already durable.
        Otherwise it runs after the commit.
        """
        self.adds.store(AddRecords.of([request]), lambda statuses: on_done(Status(statuses[0])))

    # reads

    async def read(self, request: ReadRequest, memory: ReadMemory | None = None) -> ReadReply:
        """Read a range of consecutive entries, after fencing the ledger if requested."""
        if not self.pending.accepting:
            return ReadReply(Status.UNKNOWN)
        try:
            if (ledger := await self._ledger_for(request)) is None:
                return ReadReply(Status.UNKNOWN)
            await self.reader.prefetch(ledger, request)
            while self.pending.accepting:
                reply = await self._read_or_wait(request, memory)
                if reply is not None and self.pending.accepting:
                    return reply
            return ReadReply(Status.UNKNOWN)
        except CorruptRecord as error:
            self.counters.corrupt_reads += 1
            _log.error("ledger %d: %s", request.ledger_id, error)
            return ReadReply(Status.UNKNOWN)

    async def _ledger_for(self, request: ReadRequest | ReadLacRequest) -> Ledger | None:
        """Load the ledger, and fence it if requested. Return None if that fails."""
        ledger = await self._table.fetch(request.ledger_id, fence=request.fence)
        if not self.pending.accepting or (request.fence and not await self.states.fence(ledger)):
            return None
        return ledger

    async def _read_or_wait(
        self, request: ReadRequest, memory: ReadMemory | None
    ) -> ReadReply | None:
        """Return the reply, or None after a wait that makes another attempt necessary."""
        ledger = self._table.get(request.ledger_id)  # a wait may have evicted it
        recent = ledger.recent_record(request.first_entry_id)
        if recent is not None and recent[0].stage == PENDING:
            # The entry's commit is in progress, so it may or may not be stored.
            await self.pending.settled(recent[0])
            return None
        try:
            return await self.reader.read(ledger, request, memory)
        except NeedsMemory as needed:
            size_bytes = needed.size_bytes
        assert memory is not None
        await memory.take(size_bytes)
        return None

    async def read_lac(self, request: ReadLacRequest) -> ReadLacReply:
        """Return the ledger's highest LAC and last durable entry, after an optional fence."""
        if not self.pending.accepting:
            return ReadLacReply(Status.UNKNOWN)
        try:
            if (ledger := await self._ledger_for(request)) is None:
                return ReadLacReply(Status.UNKNOWN)
        except CorruptRecord as error:
            _log.error("ledger %d: %s", request.ledger_id, error)
            return ReadLacReply(Status.UNKNOWN)
        if self._table.in_limbo(ledger):
            # Higher entries may have been lost, so recovery must not count this response.
            status = Status.UNKNOWN
        elif ledger.deleted or not ledger.known:
            status = Status.NO_LEDGER
        else:
            status = Status.OK
        return ReadLacReply(status, ledger.last_add_confirmed, ledger.last_entry)

    # state

    @property
    def serving(self) -> bool:
        """Whether requests are served: true after replay, until the bookie stops or fails."""
        return self.pending.accepting

    @property
    def pending_bytes(self) -> int:
        """The number of bytes that are accepted but not durable yet."""
        return self.pending.size_bytes

    def live_bytes(self) -> int:
        """Return the size of the undeleted ledgers, with the records that are not indexed yet."""
        return self.files.usage.total_bytes + self.indexer.uncounted_bytes()

    def memory_used_bytes(self) -> dict[str, int]:
        """Return how much of the memory budget each use has now."""
        return {
            "adds": self.pending.size_bytes + self.pending.count * RECORD_BYTES,
            "unindexed": self.indexer.waiting_memory_bytes(),
            "reads": self.read_pool.used_bytes + self.recovery_pool.used_bytes,
            "cache": self.indexer.cached_bytes,
            "ledgers": len(self._table) * LEDGER_BYTES,
            "index": self.index.memory_bytes(),
        }

    @property
    def log(self) -> Log:
        """The log, available after `start`."""
        assert self.pending.log is not None
        return self.pending.log

    @property
    def disk(self) -> Disk:
        return self._disk

    async def _watch_space(self) -> None:
        for check in count(1):
            await self.clock.sleep(self._limits.space_check_interval_s)
            await self.indexer.retry()
            try:
                if check % _CHECKS_PER_LISTING == 0:
                    self._check_log_exists()
                self.space.check()
            except OSError as error:
                _log.error("cannot check the disk: %s", error)

    def _check_log_exists(self) -> None:
        """Put the log into the failed state if its active file was deleted.

        Writes and syncs to a deleted file still succeed, but the data does not survive a restart.
        """
        name = file_name(self.log.active_file_id)
        if self.serving and name not in self._disk.names(name):
            self.pending.log_failed(DiskFailure(f"{name} was deleted while the bookie wrote to it"))

    async def indexed_in(self, file_id: FileId) -> AsyncIterator[tuple[LedgerId, range, Location]]:
        """Yield the file's records and their entry ids according to the index, even if damaged."""
        async for ledger_id in self.files.usage.in_file(file_id):
            async for entry_ids, location in self.indexed_records(ledger_id):
                if location.file_id == file_id:
                    yield ledger_id, entry_ids, location

    async def indexed_records(self, ledger_id: LedgerId) -> AsyncIterator[tuple[range, Location]]:
        """Yield the ledger's records and their entry ids according to the index."""
        first, last = 0, self.index.last_entry(ledger_id)
        entry_ids, current = range(0), None
        while first <= last:
            await self.index.prefetch(ledger_id, range(first, last + 1)[:_LOCATE_BATCH_SIZE])
            found = self.index.locate(ledger_id, EntryId(first), _LOCATE_BATCH_SIZE, sys.maxsize)
            for entry_id, location in enumerate(found, first):
                if location != current:
                    if current is not None:
                        yield entry_ids, current
                    entry_ids, current = range(entry_id, entry_id), location
                entry_ids = range(entry_ids.start, entry_id + 1)
            first += len(found) or 1
            await yield_to_loop()
        if current is not None:
            yield entry_ids, current

    async def ledger_ids(self, job: Job | None = None) -> list[LedgerId]:
        """Return the sorted ids of the undeleted ledgers that have entries or a state here."""
        found = set(await self.files.usage.ledgers(job))
        found |= {ledger.ledger_id for ledger in self._table if ledger.known}
        deleted: set[LedgerId] = set()
        each = in_turns if job is None else job.each
        async for ledger_id, stored in each(self.index.states()):
            (deleted if LedgerState.decode(stored).deleted else found).add(ledger_id)
        deleted |= {ledger.ledger_id for ledger in self._table if ledger.deleted}
        return sorted(found - deleted)
