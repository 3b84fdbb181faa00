"""Compacts a schedule like an LSM tree: flushes the memtable, and merges and deletes sorted runs.

::

    memtable ── flush ──▶ run ┐
                          run ├─ merge ──▶ run ── all messages fired ──▶ deleted
                          run ┘

At most one flush and one merge are in progress at a time. Failed writes are retried. The inputs are
kept until the new run is complete.
"""

import asyncio
import heapq
import logging
from array import array
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from broker.settings import BrokerLimits
from broker.topic.log.run_store import RunSink, RunStore
from broker.topic.schedule.core import NOTHING, ScheduleCore
from broker.topic.schedule.memtable import Memtable
from broker.topic.schedule.runs import scan
from broker.topic.schedule.runs.blocks import Name, Status
from broker.topic.schedule.runs.builder import RunBuilder
from broker.topic.schedule.runs.keys import KeyEntry, Sequences
from broker.topic.schedule.runs.reader import RunReader
from broker.topic.schedule.runs.run import SortedRun
from ledger.schedule_runs import Covered
from magnetar.entry import ScheduleMark, SchedulePlace
from magnetar.errors import MagnetarError, NotOwner, SessionExpired
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock, yield_to_loop

RETRY_S: Final = 1.0

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Frozen:
    """The input of a flush: a frozen memtable, and the recent cancellations and reschedulings.

    `covered` is the position of the last schedule record included in this input.
    """

    table: Memtable
    changes: list[tuple[SchedulePlace, ScheduleMark | None]]
    covered: Covered


class Compactor:
    """Compacts one topic's schedule of delayed messages.

    The constructor takes these callbacks:

    - `freeze` freezes the memtable, and returns the position of its last schedule record.
    - `fired` returns the sort key up to which due messages are durable in the topic's log.
    - `oldest_ledger` returns the id of the schedule's oldest ledger.
    """

    def __init__(
        self,
        core: ScheduleCore,
        store: RunStore,
        reader: RunReader,
        clock: Clock,
        freeze: Callable[[], Awaitable[Covered]],
        fired: Callable[[], ScheduleMark],
        oldest_ledger: Callable[[], int],
        changed: Callable[[], None],
        failed: Callable[[MagnetarError], None],
        limits: BrokerLimits,
    ) -> None:
        self._core = core
        self._store = store
        self._reader = reader
        self._clock = clock
        self._freeze = freeze
        self._fired = fired
        self._oldest_ledger = oldest_ledger
        self._changed = changed
        self._failed = failed
        self._limits = limits
        self._flushing: asyncio.Task[None] | None = None
        self._merging: asyncio.Task[None] | None = None
        self._merged: set[LedgerId] = set()
        """The ledger ids of the sorted runs that are being merged."""
        self._stopped = False
        self.blocked_reason: str | None = None

    # --- choosing work

    def flush(self) -> asyncio.Task[None]:
        """Start flushing the memtable, unless a flush is already running.

        The returned task retries the flush until it succeeds.
        """
        if self._flushing is None:
            self._flushing = asyncio.get_running_loop().create_task(
                self._flush(), name="schedule flush"
            )
        return self._flushing

    @property
    def is_flushing(self) -> bool:
        return self._flushing is not None

    async def compact(self) -> None:
        """Delete obsolete sorted runs, and start a merge if worthwhile. Raises LedgerFenced."""
        while deletable := self._deletable():
            self._core.replace_runs(deletable, None)
            await self._store.drop(deletable)
        self._core.drop_tombstones(self._fired())
        if self._merging is None and not self._stopped:
            chosen = self._worth_merging()
            if chosen:
                self.merge(chosen)

    def _deletable(self) -> list[LedgerId]:
        """Return the ledger ids of the sorted runs that are no longer needed."""
        core, fired = self._core, self._fired()
        if fired == core.logged:
            every = self._obsolete(core.taken_up_to)
            if len(every) == len(core.runs) and not core.has_tombstone_after(fired):
                return every  # all their messages after `fired` have tombstones
        return self._obsolete(fired)

    def _obsolete(self, passed: ScheduleMark) -> list[LedgerId]:
        """Return the ledger ids of the sorted runs that can be deleted.

        `passed` is the sort key that delivery has reached. A run is kept if it has anything after
        that key, or is being merged. It is also kept if it cancels or reschedules a message that is
        still stored elsewhere, because deleting the run would undo that change. Likewise, its
        schedule keys may hide older messages with the same keys.
        """
        oldest_ledger = self._oldest_ledger()
        obsolete: list[SortedRun] = []
        kept: list[SortedRun] = []
        for run in self._core.runs.values():
            changed = run.footer.names.changed
            is_named = not changed.is_empty and changed.last.ledger_id >= oldest_ledger
            is_needed = run.footer.last > passed or is_named or run.ledger_id in self._merged
            (kept if is_needed else obsolete).append(run)
        while overriding := [
            run for run in obsolete if any(_overrides(run, other) for other in kept)
        ]:
            kept += overriding
            obsolete = [run for run in obsolete if run not in overriding]
        return [run.ledger_id for run in obsolete]

    def merge(self, runs: Sequence[SortedRun]) -> asyncio.Task[None]:
        """Start merging these sorted runs into one."""
        assert self._merging is None, "a merge is already running"
        self._merged = {run.ledger_id for run in runs}
        self._merging = asyncio.get_running_loop().create_task(
            self._merge(runs), name="schedule merge"
        )
        return self._merging

    def _worth_merging(self) -> list[SortedRun]:
        runs, limits = list(self._core.runs.values()), self._limits
        live = {run.ledger_id: _live_bytes(run) for run in runs}
        if len(runs) > limits.schedule_runs:
            runs.sort(key=lambda run: live[run.ledger_id])
            return runs[: limits.schedule_runs_merged]
        tombstones = sum(run.tombstones.left for run in runs)
        messages = sum(run.messages.left for run in runs)
        all_live = sum(live.values())
        if tombstones * 2 > messages and all_live > limits.schedule_garbage_bytes:
            return runs  # only a full merge matches every tombstone with its message
        if sum(run.size_bytes for run in runs) < 2 * all_live + limits.schedule_garbage_bytes:
            return []
        runs.sort(key=lambda run: live[run.ledger_id] / max(run.footer.message_bytes, 1))
        chosen: list[SortedRun] = []
        size_bytes = 0
        for run in runs:
            size_bytes += live[run.ledger_id]
            if chosen and size_bytes > limits.schedule_merge_bytes:
                break
            if live[run.ledger_id] * 2 < run.footer.message_bytes:
                chosen.append(run)
        return chosen

    def stop(self) -> None:
        """Cancel any flush and merge. The topic's next owner deletes their partial output."""
        self._stopped = True
        for task in (self._flushing, self._merging):
            if task is not None:
                task.cancel()

    # --- flushing

    async def _flush(self) -> None:
        try:
            covered = await self._freeze()
            table = self._core.frozen
            assert table is not None, "no memtable is frozen"
            frozen = Frozen(table, self._core.history.take_fresh(self._is_needed), covered)
            run = None
            if frozen.changes or not table.is_empty:
                run = await self._until_written(lambda: self.write_table(frozen))
            self._core.finish_flush(run)
            self._core.history.written(frozen.changes)
            self._core.history.forget(self._is_needed)
        except Exception as error:
            self._fail_topic("flush", error)
        finally:
            self._flushing = None
            self._changed()

    async def write_table(self, frozen: Frozen) -> SortedRun:
        """Write the frozen memtable to the bookies as a sorted run. Write errors propagate."""
        builder = RunBuilder(self._limits.schedule_blocks, len(frozen.table.keys))
        writer = await self._store.begin()
        try:
            for mark, due in frozen.table.snapshot():
                await _put(writer, builder.add(mark, due))
            await _put(writer, builder.end_messages())
            for mark in sorted(frozen.table.tombstones):
                await _put(writer, builder.add_tombstone(mark))
            await _put(writer, builder.end_tombstones())
            for name in self._names(frozen):
                await _put(writer, builder.add_name(name))
            await _put(writer, builder.end_names())
            for digest in sorted(frozen.table.keys):
                await _put(writer, builder.add_key(frozen.table.keys[digest]))
            await _put(writer, builder.end_keys())
            return await self._completed(writer, builder, (), frozen.covered)
        except BaseException as error:
            writer.abandon(f"writing the run failed: {error}")
            raise

    def _names(self, frozen: Frozen) -> Iterator[Name]:
        """Return the entries that a flush writes to the message id index, sorted by id.

        There is an entry for each pending message, and for each message cancelled or rescheduled
        since the last flush.
        """
        changed = {
            place: Name(place, batch.lowest, Status.MOVED)
            for place, batch in frozen.table.moved.items()
            if not batch.was_withdrawn(0)
        }
        for place, mark in frozen.changes:
            changed[place] = (
                Name(place, NOTHING, Status.CANCELLED)
                if mark is None
                else Name(place, mark, Status.MOVED)
            )
        waited = (
            Name(batch.place_of(index), batch.mark_of(index), Status.SCHEDULED)
            for batch in frozen.table.batches.values()
            if batch.original_place is None
            for index in range(batch.count)
            if not batch.was_withdrawn(index) and batch.place_of(index) not in changed
        )
        return heapq.merge(waited, sorted(changed.values()))

    def _is_needed(self, place: SchedulePlace) -> bool:
        return self._core.is_needed(place, self._oldest_ledger())

    async def _until_written(self, write: Callable[[], Awaitable[SortedRun]]) -> SortedRun:
        """Call `write` until it succeeds, and return the sorted run that it wrote.

        Even LedgerFenced is retried, because a bookie also fences its ledgers after losing its
        disk. If the real cause is that the topic has a new owner, this broker closes the topic, and
        closing ends the retries.
        """
        while True:
            try:
                if not self._busy:
                    await self._store.drop_unfinished()
                run = await write()
            except SessionExpired:
                raise
            except MagnetarError as error:
                _log.warning("cannot write a run of the schedule: %s", error)
                self.blocked_reason = f"a run of the schedule cannot be written: {error}"
                await self._clock.sleep(RETRY_S)
            else:
                self.blocked_reason = None
                return run

    @property
    def _busy(self) -> bool:
        """Whether both a flush and a merge are in progress.

        While this is true, unfinished sorted runs must not be deleted, because the flush or the
        merge may still be writing them.
        """
        return self._flushing is not None and self._merging is not None

    async def _completed(
        self,
        writer: RunSink,
        builder: RunBuilder,
        replaced: Sequence[SortedRun],
        covered: Covered | None,
    ) -> SortedRun:
        footer, body = builder.footer()
        await writer.write(body)
        written = await writer.complete([run.ledger_id for run in replaced], covered)
        return SortedRun(written.ledger_id, written.size_bytes, footer, self._core.taken_up_to)

    def _fail_topic(self, task_name: str, error: Exception) -> None:
        """Close the topic after a failed flush or merge.

        The failure may have left a memtable frozen, and only reloading the topic can repair that
        state.
        """
        if isinstance(error, SessionExpired | NotOwner):
            _log.info("schedule %s stopped because the topic closed: %s", task_name, error)
        else:
            _log.error("schedule %s failed", task_name, exc_info=error)
        self._failed(MagnetarError(f"the schedule's {task_name} failed: {error!r}"))

    # --- merging

    async def _merge(self, runs: Sequence[SortedRun]) -> None:
        try:
            run = await self._until_written(lambda: self.write_merged(runs))
            self._core.replace_runs([one.ledger_id for one in runs], run)
        except Exception as error:
            self._fail_topic("merge", error)
        finally:
            self._merging = None
            self._merged.clear()
            self._changed()

    async def write_merged(self, runs: Sequence[SortedRun]) -> SortedRun:
        """Merge these sorted runs into a new one, and return it. Read and write errors
        propagate.
        """
        fired = self._fired()
        max_keys = sum(run.footer.keys.count for run in runs if run.footer.keys)
        builder, waiting = RunBuilder(self._limits.schedule_blocks, max_keys), Sequences()
        writer = await self._store.begin()
        try:
            dues_ms, sequences = array("q"), array("q")  # tombstones are written after the messages
            async for mark, due in scan.messages_and_tombstones(self._reader, runs, fired):
                if due is None:
                    dues_ms.append(mark.due_ms)
                    sequences.append(mark.sequence)
                else:
                    await _put(writer, builder.add(mark, due))
                    if max_keys:
                        waiting.add(mark.sequence)
            await _put(writer, builder.end_messages())
            for mark in map(ScheduleMark, dues_ms, sequences, strict=False):
                await _put(writer, builder.add_tombstone(mark))
            await _put(writer, builder.end_tombstones())
            async for name in self._kept_names(runs, fired):
                await _put(writer, builder.add_name(name))
            await _put(writer, builder.end_names())
            async for entry in self._kept_keys(runs, waiting):
                await _put(writer, builder.add_key(entry))
            await _put(writer, builder.end_keys())
            return await self._completed(writer, builder, runs, None)
        except BaseException as error:
            writer.abandon(f"writing the run failed: {error}")
            raise

    async def _kept_names(
        self, runs: Sequence[SortedRun], fired: ScheduleMark
    ) -> AsyncIterator[Name]:
        """Yield the entries of the message id index that a merge must keep.

        The entry of a pending message is always kept. The entry of a cancelled or rescheduled
        message overrides the message's old state. It is therefore kept as long as another sorted
        run or a schedule ledger may hold the old state.
        """
        merged = {run.ledger_id for run in runs}
        others = [
            run.footer.names.every
            for run in self._core.runs.values()
            if run.ledger_id not in merged
        ]
        oldest_ledger = self._oldest_ledger()

        def overrides(name: Name) -> bool:
            return name.place.ledger_id >= oldest_ledger or any(
                other.holds(name.place) for other in others
            )

        async for name in scan.names(self._reader, runs):
            waits = name.status is not Status.CANCELLED and name.mark > fired
            if waits or (name.status is not Status.SCHEDULED and overrides(name)):
                yield name

    async def _kept_keys(
        self, runs: Sequence[SortedRun], waiting: Sequences
    ) -> AsyncIterator[KeyEntry]:
        """Yield the keys of the merged messages, and those that hide another run's entry."""
        others = [
            scan.KeySearch(self._reader, run)
            for run in self._core.runs.values()
            if run.footer.keys and run not in runs
        ]
        async for entry in scan.keys(self._reader, runs):
            if entry.mark.sequence in waiting or await self._hides(entry, others):
                yield entry

    async def _hides(self, entry: KeyEntry, others: Sequence[scan.KeySearch]) -> bool:
        for other in others:
            try:
                if other.run.ledger_id in self._core.runs and await other.has_older(entry):
                    return True
            except MagnetarError:
                if other.run.ledger_id in self._core.runs:  # else it was deleted meanwhile
                    raise
        return False


def _overrides(run: SortedRun, other: SortedRun) -> bool:
    """Return whether `run` may have a newer state of a message or a schedule key of `other`."""
    keys, other_keys = run.footer.keys, other.footer.keys
    if keys and other_keys and keys.highest_sequence > other_keys.lowest_sequence:
        return True
    return run.footer.names.changed.overlaps(other.footer.names.every)


async def _put(writer: RunSink, block: bytes | None) -> None:
    """Write the block, if there is one, and yield to the event loop."""
    if block is not None:
        await writer.write(block)
        await yield_to_loop()


def _live_bytes(run: SortedRun) -> int:
    """Estimate the size of the messages in a sorted run that are still pending."""
    count = run.footer.messages.count
    return run.footer.message_bytes * run.messages.left // count if count else 0
