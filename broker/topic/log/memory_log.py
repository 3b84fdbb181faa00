"""The log of a non-persistent topic: an in-memory replacement for `ledger.managed_log`.

In-memory segments take the place of ledgers. They use the same kind of positions and metadata, so
the rest of the broker works unchanged. Appends are confirmed at once. The oldest segments may be
dropped at any time, and everything is lost when the topic closes. Segments that must be kept can be
spilled to the bookies. They keep their positions.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import ClassVar, NamedTuple, override

from broker.topic.log.run_store import RunSink
from ledger.append import Append, OnAppended
from ledger.log_entry import LogEntry
from ledger.log_positions import UNKNOWN_ENTRIES, LogPositions
from ledger.managed_log import LogPolicy, ManagedLog
from ledger.position import BEFORE_FIRST, Position
from ledger.schedule_runs import Covered
from ledger.spill_store import SpilledLedger, SpillStore
from magnetar.errors import LedgerClosed, LedgerError, LedgerFenced, LedgerNotFound, NotSupported
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock
from metadata.topics import LedgerInfo, Owner, ScheduleRun, TopicRecord
from serverlib.runtime.cycles import free_when_unused

ENTRY_OVERHEAD_BYTES = 48
"""The memory that an entry uses besides its body, so that tiny entries count towards the limits."""


class _Spilled(NamedTuple):
    """Where a spilled segment's entries are: from `first` to before `end` in the ledger."""

    store: SpillStore
    ledger: SpilledLedger
    first: int
    end: int
    is_last: bool


@dataclass(slots=True)
class _Segment:
    ledger_id: LedgerId
    entries: list[bytes] = field(default_factory=list)
    size_bytes: int = 0
    spilled: _Spilled | None = None

    @property
    def held_bytes(self) -> int:
        return 0 if self.spilled else self.size_bytes + len(self.entries) * ENTRY_OVERHEAD_BYTES


class MemoryState:
    """A state log that stores nothing."""

    size_bytes = 0
    replay_cost = 0
    recovered_snapshot_cost = 0
    blocked_reason: str | None = None

    def __init__(self, log: MemoryLog) -> None:
        self._log = log
        self._written = 0

    async def replay(self) -> list[bytes]:
        return []

    def append(self, record: bytes, on_done: OnAppended) -> None:
        """Discard the record, and call `on_done` in the next iteration of the event loop."""
        self._written += 1
        error = self._log.error
        done = Position(LedgerId(0), EntryId(self._written)) if error is None else error
        asyncio.get_running_loop().call_soon(on_done, done)

    def append_snapshot(self, records: Sequence[bytes]) -> None:
        """Do nothing, because no state is stored."""

    async def compact(self, snapshot_records: Sequence[bytes]) -> None:
        """Do nothing, because no state is stored."""


class NoRuns:
    """An always empty `RunStore`, since a non-persistent topic has no delayed messages."""

    finished: tuple[ScheduleRun, ...] = ()
    covered = Covered(BEFORE_FIRST, 0)

    async def begin(self) -> RunSink:
        raise NotSupported("a non-persistent topic cannot delay messages")

    async def drop(self, ledger_ids: Sequence[LedgerId]) -> None:
        """Do nothing, because there are no delayed messages to delete."""

    async def drop_unfinished(self) -> None:
        """Do nothing, because there are no delayed messages to delete."""

    async def read(
        self, ledger_id: LedgerId, first: int, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        raise LedgerNotFound(
            f"cannot read ledger {ledger_id}: a non-persistent topic has no delayed messages"
        )


class MemorySchedule:
    """An always empty log of delayed messages. Only persistent topics can delay messages."""

    ledger_ids: tuple[LedgerId, ...] = ()
    pending_bytes = size_bytes = 0
    last_confirmed = BEFORE_FIRST
    blocked_reason: str | None = None

    def __init__(self) -> None:
        self.runs = NoRuns()

    def bytes_of(self, ledger_id: LedgerId) -> int:
        return 0

    def append(self, record: bytes, on_done: OnAppended) -> None:
        """Raise NotSupported. Publishing rejects delayed messages before they get here."""
        raise NotSupported("a non-persistent topic cannot delay messages")

    async def roll(self) -> None:
        """Do nothing, because there is no ledger."""

    async def trim(self, last_unneeded: Position) -> int:
        return 0

    def first_needed_ledger(self, last_unneeded: Position) -> int:
        return last_unneeded.ledger_id + 1

    async def read_after(self, after: Position, max_entries: int, max_bytes: int) -> list[LogEntry]:
        return []

    async def entry_at(self, position: Position) -> bytes | None:
        return None


class MemoryLog(LogPositions):
    """The in-memory log of one non-persistent topic.

    The callback `on_segment` is called when a segment begins. The callback `added` receives each
    change of the log's memory use, in bytes.
    """

    persistent: ClassVar[bool] = False
    doomed_ledgers: ClassVar[tuple[LedgerId, ...]] = ()
    pending_bytes = 0
    blocked_reason: str | None = None

    def __init__(
        self,
        name: str,
        owner: Owner,
        first_ledger_id: LedgerId,
        segment_bytes: int,
        clock: Clock,
        policy: LogPolicy,
        on_segment: Callable[[], None],
        added: Callable[[int], None],
    ) -> None:
        self.owner = owner
        self.policy = policy
        self._record = TopicRecord(name, owner, created_ms=clock.wall_ms())
        self._next_ledger_id = first_ledger_id
        self._segment_bytes = segment_bytes
        self._clock = clock
        self._on_segment = on_segment
        self._added = added
        self._segments: dict[LedgerId, _Segment] = {}
        self._open: _Segment | None = None
        self.held_bytes = 0
        """The memory that the entries use."""
        self.spilled_bytes = 0
        self._spilling: asyncio.Task[None] | None = None
        self.error: LedgerError | None = None
        """The error with which appends are rejected, or None."""
        self.last_confirmed = BEFORE_FIRST
        self.last_append_ms = 0
        self.state = MemoryState(self)
        self.schedule = MemorySchedule()

    # --- queries

    @property
    @override
    def record(self) -> TopicRecord:
        return self._record

    @override
    def bytes_of(self, info: LedgerInfo) -> int:
        """Return the size of a segment's entries, or 0 if the segment was dropped."""
        segment = self._segments.get(info.ledger_id)
        return 0 if segment is None else segment.size_bytes

    def note_first_ordinal(self, ledger_id: LedgerId, ordinal: int) -> None:
        """Do nothing. An in-memory log need not store the number of a segment's first message."""

    def set_recovered_append_time(self, time_ms: int) -> None:
        """Do nothing, because a log in memory is never recovered."""

    def set_ledger_size(self, ledger_id: LedgerId, size_bytes: int) -> None:
        """Do nothing, because the sizes of segments are always known."""

    # --- writing

    def append(self, body: bytes, on_done: OnAppended) -> None:
        """Append an entry, and call `on_done` with its position at once.

        If the log is closed, `on_done` gets LedgerClosed or LedgerFenced in the next iteration of
        the event loop.
        """
        if self.error is not None:
            asyncio.get_running_loop().call_soon(on_done, self.error)
            return
        segment = self._open or self._begin()
        segment.entries.append(body)
        segment.size_bytes += len(body)
        held_bytes = len(body) + ENTRY_OVERHEAD_BYTES
        self.held_bytes += held_bytes
        position = Position(segment.ledger_id, EntryId(len(segment.entries) - 1))
        self.last_confirmed = position
        if segment.held_bytes >= self._segment_bytes:
            self._end()
        self._added(held_bytes)
        on_done(position)

    def submit(self, append: Append) -> None:
        """Like `append`. Each entry is stored at once, so none shares its call of `on_done`."""
        self.append(append.body, partial(append.on_done, [append]))

    def pending(self) -> list[Append]:
        return []

    def _begin(self) -> _Segment:
        segment = self._open = _Segment(self._next_ledger_id)
        self._next_ledger_id = LedgerId(segment.ledger_id + 1)
        self._segments[segment.ledger_id] = segment
        self._record = replace(
            self._record,
            ledgers=(*self._record.ledgers, LedgerInfo(segment.ledger_id)),
            last_ledger_id=segment.ledger_id,
        )
        self._on_segment()
        return segment

    def _end(self) -> None:
        segment, self._open = self._open, None
        if segment is None:
            return
        ended = LedgerInfo(
            segment.ledger_id,
            len(segment.entries),
            segment.size_bytes,
            closed_ms=self._clock.wall_ms(),
            last_append_ms=self.last_append_ms,
        )
        self._record = replace(self._record, ledgers=(*self._record.ledgers[:-1], ended))

    async def roll(self) -> None:
        """Close the current segment."""
        self._end()

    async def trim(self, keep_from: Position) -> int:
        """Drop the closed segments that end before `keep_from`, and return their number."""
        count = 0
        for info in self._record.ledgers:
            end = Position(info.ledger_id, EntryId(info.entries))
            if info.entries == UNKNOWN_ENTRIES or end > keep_from:
                break
            count += 1
        self._drop(count)
        return count

    def drop_oldest(self) -> bool:
        """Drop the oldest segment, even if it is open. Return False if there is none."""
        if not self._record.ledgers:
            return False
        if self._record.ledgers[0].entries == UNKNOWN_ENTRIES:
            self._end()
        self._drop(1)
        return True

    def _drop(self, count: int) -> None:
        gone = self._record.ledgers[:count]
        if not gone:
            return
        self._record = replace(
            self._record,
            ledgers=self._record.ledgers[count:],
            trimmed_ledgers=self._record.trimmed_ledgers + count,
        )
        for info in gone:
            self._free(segment := self._segments.pop(info.ledger_id))
            if (spilled := segment.spilled) is not None:
                self.spilled_bytes -= segment.size_bytes
                if spilled.is_last:
                    spilled.store.delete_soon(spilled.ledger.ledger_id)

    def _free(self, segment: _Segment) -> None:
        self.held_bytes -= segment.held_bytes
        self._added(-segment.held_bytes)

    async def spill(self, store: SpillStore) -> None:
        """Move the entries in memory to the bookies, or wait for the call that is doing so.

        Raises the errors of `SpillStore.write`. The entries then stay in memory.
        """
        if self._spilling is None or self._spilling.done():
            self._spilling = asyncio.create_task(self._spill(store), name="spill")
            self._spilling.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.wait([task := self._spilling])
        if not task.cancelled():
            task.result()

    async def _spill(self, store: SpillStore) -> None:
        self._end()
        if not (segments := [one for one in self._segments.values() if one.spilled is None]):
            return
        entries = (body for one in segments for body in one.entries)
        ledger = await store.write(self.owner.incarnation, self.policy.quorums, entries)
        end = 0
        for segment in segments:
            first, end = end, end + len(segment.entries)
            if segment.ledger_id in self._segments:
                self._free(segment)
                self.spilled_bytes += segment.size_bytes
                segment.spilled = _Spilled(store, ledger, first, end, segment is segments[-1])
                segment.entries = []
        if segments[-1].spilled is None:  # all were dropped meanwhile
            store.delete_soon(ledger.ledger_id)

    async def maintain(self) -> None:
        """Do nothing, because no metadata is stored."""

    async def terminate(self) -> None:
        raise NotSupported(f"cannot terminate topic {self._record.name}: it is not persistent")

    async def mark_deleting(self, *, keeps_limits: bool = False) -> None:
        raise NotSupported(
            f"cannot delete topic {self._record.name}: it is not persistent, and disappears by"
            " itself when no longer in use"
        )

    async def close(self, _successor: object = None, _activity: object = None) -> None:
        """Reject further appends. Entries stay readable until `abandon` is called."""
        self.error = self.error or LedgerClosed(f"{self._record.name} is closed")

    def abandon(self, reason: str) -> None:
        """Reject further appends, and drop all entries."""
        self.error = LedgerFenced(f"{self._record.name} was abandoned: {reason}")
        if self._spilling is not None:
            self._spilling.cancel()
        self._end()
        self._drop(len(self._record.ledgers))
        free_when_unused(self)

    # --- reading

    async def read(self, start: Position, max_entries: int, max_bytes: int) -> list[LogEntry]:
        """Read entries from `start`, or from the oldest entry if `start` was dropped.

        The result is empty only at the end of the log. For a spilled entry, this raises the errors
        of `SpilledLedger.read`.
        """
        found: list[LogEntry] = []
        size_bytes = 0
        position = self.resolve(start)
        while position <= self.last_confirmed and len(found) < max_entries:
            segment = self._segments.get(position.ledger_id)
            if segment is None:
                break  # everything is dropped
            if segment.spilled is not None:
                return found or await self._read_spilled(
                    segment.spilled, position, max_entries, max_bytes
                )
            for number in range(position.entry_id, len(segment.entries)):
                if found and (len(found) >= max_entries or size_bytes >= max_bytes):
                    return found
                body = segment.entries[number]
                found.append(LogEntry(Position(segment.ledger_id, EntryId(number)), body))
                size_bytes += len(body)
            following = self.position_after(found[-1].position)
            if following.ledger_id == position.ledger_id:
                break
            position = following
        return found

    async def _read_spilled(
        self, spilled: _Spilled, start: Position, max_entries: int, max_bytes: int
    ) -> list[LogEntry]:
        if (first := spilled.first + start.entry_id) >= spilled.end:
            return []
        try:
            bodies = await spilled.ledger.read(
                first, min(max_entries, spilled.end - first), max_bytes
            )
        except LedgerError:
            if start.ledger_id in self._segments:
                raise
            return await self.read(start, max_entries, max_bytes)  # it was dropped meanwhile
        return [
            LogEntry(Position(start.ledger_id, EntryId(number)), body)
            for number, body in enumerate(bodies, start.entry_id)
        ]


AnyLog = ManagedLog | MemoryLog
