"""Appends to a chain of ledgers: one is open at a time, and the next is created when needed.

The *topic record*, which is the topic's metadata, lists the ledgers. A ledger receives entries only
after it is listed and its predecessor is closed. So a new owner has to recover only the last
ledger.

    IDLE ── first append ──▶ OPENING ── record written ──▶ WRITING
      ▲                                                      │ full, rolled, stuck, closed
      └───────────────── record written ◀── ENDING ◀─────────┘
    any state ── another owner, or the session's end ──▶ FENCED            IDLE ──▶ CLOSED

The chain closes a ledger at its last add confirmed (LAC). Entries that are still in flight are then
certainly not part of that ledger, and go to the next one in order. If another process closes the
ledger first, their outcome is unknown and the chain is permanently fenced (M3).

Entries wait until `ledger.outbox` sends its next request to their bookies, unless they fill a
group. They are then sent as one group (R22). In a striped ledger, a group ends with its stripe.

A rollover needs the metadata store. While the store is unavailable, the open ledger therefore grows
past its limits (M8). A busy chain creates its next ledger early, so that appends wait less.
"""

import asyncio
import contextlib
import math
import sys
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from ledger.append import Append, OnAppended, SingleAppend
from ledger.bookie_link import REQUEST_BYTES
from ledger.driver import LedgerStore, LedgerWriterHandle
from ledger.entry_group import MAX_GROUP_BYTES, MAX_GROUP_ENTRIES
from ledger.fresh_id import ReservedId
from ledger.invariant import invariant
from ledger.next_ledger import LedgerPlan, NextLedger
from ledger.position import BEFORE_FIRST, Position
from ledger.quorum import Quorums
from ledger.stripe_sizer import StripeSizer
from magnetar.concurrency.shielded import shield
from magnetar.errors import (
    AlreadyClosed,
    ConnectionLoss,
    LedgerClosed,
    LedgerError,
    LedgerFenced,
    MetadataError,
    NotEnoughBookies,
    SessionExpired,
)
from magnetar.ids import EntryId, LedgerId
from metadata.store import QuotaExceeded

CLOSE_TIMEOUT_S: Final = 5.0
"""How long `close` waits for pending entries before it closes the ledger without them."""
BUSY_ADDS: Final = 8
"""After the cluster has gained bookies, a ledger that takes this many more adds is rolled over."""
BUSY_ENTRIES: Final = 8
CREATED_EARLY_S: Final = 2.0
"""A ledger with `BUSY_ENTRIES` gets a successor this long before it is expected to be full."""
MIN_RATE_WINDOW_S: Final = 0.1


class ChainState(Enum):
    """The state of a chain. The module docstring shows the transitions."""

    IDLE = "idle"
    OPENING = "opening"
    WRITING = "writing"
    ENDING = "ending"
    CLOSED = "closed"
    FENCED = "fenced"


TRANSITIONS: Final = {
    ChainState.IDLE: (ChainState.OPENING, ChainState.CLOSED, ChainState.FENCED),
    ChainState.OPENING: (ChainState.WRITING, ChainState.IDLE, ChainState.FENCED),
    ChainState.WRITING: (ChainState.ENDING, ChainState.FENCED),
    ChainState.ENDING: (ChainState.IDLE, ChainState.FENCED),
    ChainState.CLOSED: (),
    ChainState.FENCED: (),
}


class EndedLedger(NamedTuple):
    """A closed ledger and its size, which must be written to the topic's metadata."""

    ledger_id: LedgerId
    entries: int
    size_bytes: int


class ChainRecorder(Protocol):
    """Stores a chain's list of ledgers in the topic record.

    Each write is a compare-and-set, which raises LedgerFenced if the topic has another owner.
    """

    async def record_chain(self, ended: Sequence[EndedLedger], opened: LedgerId | None) -> None:
        """Store in the topic's metadata which ledgers were closed and which ledger was opened.

        `opened` is None if there is no new ledger.
        """

    async def record_snapshot(self, opened: LedgerId | None) -> None:
        """Replace the topic's list of ledgers with the single ledger that holds a snapshot.

        If `opened` is None, the list becomes empty.
        """

    async def may_reference(self, ledger_id: LedgerId) -> bool:
        """Return whether the topic's stored metadata lists the ledger, or True if unsure."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollover:
    """The limits at which a ledger is full."""

    entries: int = sys.maxsize
    size_bytes: int = sys.maxsize
    age_s: float = math.inf


@dataclass(slots=True)
class _Snapshot:
    """A snapshot of a topic's state that is waiting to be written.

    The first `covers` appends in the queue need not be written, because the snapshot already
    includes their changes.
    """

    records: Sequence[bytes]
    done: asyncio.Future[None]
    covers: int


class LedgerChain:
    """Appends entries to a sequence of ledgers, rolling over from one ledger to the next."""

    def __init__(
        self,
        name: str,
        ledgers: LedgerStore,
        quorums: Callable[[], Quorums],
        recorder: ChainRecorder,
        rollover: Rollover,
        on_fenced: Callable[[LedgerError], None],
        properties: tuple[tuple[str, str], ...] = (),
    ) -> None:
        """Create an idle chain. `properties` are stored in the metadata of each of its ledgers."""
        self._name = name
        self._properties = properties
        self._ledgers = ledgers
        self._quorums = quorums
        self._recorder = recorder
        self.rollover = rollover
        self._on_fenced = on_fenced
        self._in_flight: deque[list[Append]] = deque()
        """The appends of each add that was sent. They are the oldest pending ones."""
        self._unsent: list[Append] = []
        """The appends that follow those in flight, and are for the open ledger too."""
        self._unsent_bytes = 0
        self._waiting: deque[Append] = deque()
        """The appends that follow those, and wait for the next ledger."""
        self._sent_entries = 0
        self._sent_bytes = 0
        self._is_open = False
        """Whether the state is WRITING, and no end of the ledger is wanted."""
        self._flush_due = False
        self._last_confirmed = -1, -1
        self._ended: list[EndedLedger] = []
        self._record_waiters: list[asyncio.Future[None]] = []
        """Futures that complete once the closed ledgers are written to the topic record."""
        self._open_wanted = False
        self._roll_wanted = False
        self._stuck = False
        self._close_wanted = False
        self._close_deadline_s = 0.0
        self._snapshot: _Snapshot | None = None
        self._ledger_id = BEFORE_FIRST.ledger_id
        self._opened_s = 0.0
        self._next: NextLedger | None = None
        self._was_full_soon = False
        """Whether the last ledger became full so soon that the next needs its successor at once."""
        self._placed_among = 0
        """The number of writable bookies when the open ledger was created."""
        self._adds_since_growth: int | None = None
        """None unless more bookies than that are writable."""
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._waiting_for: str | None = None
        self._cancel_bookies = ledgers.on_bookies_changed(self._bookies_changed)
        self.on_confirmed: Callable[[Position], None] | None = None
        """Called before each callback, with the position of the last entry that it covers."""
        self.error: LedgerError | None = None
        self.state = ChainState.IDLE
        self.writer: LedgerWriterHandle | None = None
        self.last_ended: EndedLedger | None = None
        """The most recently closed ledger. The topic record may not have its size yet."""
        self.reserved_ids: list[ReservedId] = []
        """The id that was reserved for the next ledger, if any. Chains may share the list."""
        self.pending_bytes = 0
        self.stripes = StripeSizer(ledgers.clock, ledgers.limits.max_stripe_entries)

    @property
    def blocked_reason(self) -> str | None:
        """A message for operators that says why appends are blocked, or None."""
        if self._waiting_for is not None:
            return self._waiting_for
        return self.writer.blocked_reason if self.writer is not None else None

    # -- appending -----------------------------------------------------------------------------

    def append(self, body: bytes, on_done: OnAppended) -> None:
        """Queue an entry. `on_done` is always called later, never from within this call."""
        self.submit(SingleAppend(body, on_done))

    def submit(self, append: Append) -> None:
        """Like `append`, but entries that are stored together may share one call of `on_done`."""
        if self._is_open:
            writer = self.writer
            assert writer is not None
            self._unsent.append(append)
            size_bytes = len(append.body)
            self.pending_bytes += size_bytes
            self._unsent_bytes += size_bytes
            if self._unsent_bytes >= MAX_GROUP_BYTES or not writer.takes_groups:
                self._flush()
                return
            queue = writer.queue
            if not self._flush_due:
                self._flush_due = True
                queue.call_when_ready(self._flush)
            queue.waiting_bytes += size_bytes
            if queue.waiting_bytes >= REQUEST_BYTES:
                queue.send_soon()
        elif self.error is not None or self._close_wanted:
            error = self.error or LedgerClosed(f"{self._name} is closed")
            asyncio.get_running_loop().call_soon(append.on_done, [append], error)
        else:
            self._waiting.append(append)
            self.pending_bytes += len(append.body)
            self._kick()

    def pending(self) -> list[Append]:
        """Return the appends that have no outcome yet, oldest first."""
        return [*chain(*self._in_flight, self._unsent, self._waiting)]

    def _flush(self) -> None:
        """Send the entries in groups until the ledger is full. The rest is for the next ledger."""
        unsent = self._unsent
        self._unsent = []
        self._unsent_bytes = 0
        self._flush_due = False
        writer = self.writer
        start = 0
        while start < len(unsent):
            assert writer is not None
            bodies = [unsent[start].body]
            if start + 1 < len(unsent) and writer.takes_groups:
                self._fill_group(writer, bodies, unsent, start)
            try:
                writer.add_group(bodies, self._added)
            except LedgerError:
                break  # the writer has just stopped, which is about to be handled
            self._in_flight.append(unsent[start : (start := start + len(bodies))])
            if self._is_full_after(writer, bodies) and self._ledgers.metadata_available:
                self._roll_wanted = True
                self._kick()
                break
        if start < len(unsent):
            self._waiting.extendleft(reversed(unsent[start:]))

    def _fill_group(
        self, writer: LedgerWriterHandle, bodies: list[bytes], unsent: list[Append], start: int
    ) -> None:
        """Add to the body of `unsent[start]` those of the following entries that may join it."""
        max_entries = writer.stripe_room if writer.is_striped else MAX_GROUP_ENTRIES
        room_entries = self.rollover.entries - self._sent_entries
        room_bytes = self.rollover.size_bytes - self._sent_bytes
        if room_entries > 0 and room_bytes > 0:
            max_entries = min(max_entries, room_entries)
        else:  # it grows past its limits (M8)
            room_bytes = MAX_GROUP_BYTES
        size_bytes = len(bodies[0])
        for append in unsent[start + 1 : start + max_entries]:
            if size_bytes >= room_bytes:
                return
            size_bytes += len(append.body)
            if size_bytes > MAX_GROUP_BYTES:
                return
            bodies.append(append.body)

    def _is_full_after(self, writer: LedgerWriterHandle, group: list[bytes]) -> bool:
        """Count a group that was sent, and return whether it is to be the ledger's last."""
        self._sent_entries += len(group)
        self._sent_bytes += sum(map(len, group))
        rollover = self.rollover
        open_s = self._ledgers.clock.monotonic_s() - self._opened_s
        is_full = (
            self._sent_entries >= rollover.entries
            or self._sent_bytes >= rollover.size_bytes
            or open_s >= rollover.age_s
        )
        if self._sent_entries >= BUSY_ENTRIES:
            self._was_full_soon = is_full and open_s < CREATED_EARLY_S
            growth = 1 + CREATED_EARLY_S / (MIN_RATE_WINDOW_S + open_s)
            if not is_full and (
                self._sent_entries * growth >= rollover.entries
                or self._sent_bytes * growth >= rollover.size_bytes
                or open_s + CREATED_EARLY_S >= rollover.age_s
            ):
                self._create_next()
        if writer.is_striped and self._needs_other_stripes(writer, group):
            is_full = True
        if self._adds_since_growth is not None:
            self._adds_since_growth += 1
            if self._adds_since_growth >= BUSY_ADDS and self._ledgers.claim_spread():
                is_full = True
        return is_full

    def _needs_other_stripes(self, writer: LedgerWriterHandle, group: list[bytes]) -> bool:
        return self.stripes.record(
            entries=len(group), size_bytes=sum(map(len, group))
        ) and self.stripes.claim_rollover(writer.metadata.stripe_entries)

    def _added(self, result: EntryId | LedgerError) -> None:
        """Handle the writer's result for the oldest add in flight."""
        if isinstance(result, LedgerError):
            return  # the writer has stopped, so the chain is fenced or opens the next ledger
        try:
            self._confirm(result)
        except Exception as error:
            # Otherwise the rest of this group would get the positions of the next one.
            self.fence(LedgerFenced(f"internal error in {self._name}: {error!r}"))
            raise
        if not self._is_open and not self._in_flight:
            self._wake.set()

    def _confirm(self, last_entry: int) -> None:
        """Call the callbacks of the oldest group, unless one of them fences the chain."""
        in_flight = self._in_flight
        group = in_flight[0]
        is_in_order = (self._ledger_id, last_entry - len(group)) >= self._last_confirmed
        invariant(is_in_order, "I5", "an entry was confirmed after a later entry")
        self._last_confirmed = self._ledger_id, last_entry
        while in_flight and in_flight[0] is group:
            on_done = group[0].on_done
            count = size_bytes = 0
            for append in group:
                if append.on_done is not on_done:
                    break
                count += 1
                size_bytes += len(append.body)
            last = Position(self._ledger_id, EntryId(last_entry - len(group) + count))
            if count == len(group):
                appends = in_flight.popleft()
            else:
                appends = group[:count]
                del group[:count]
            self.pending_bytes -= size_bytes
            if self._snapshot is not None:
                self._snapshot.covers = max(self._snapshot.covers - count, 0)
            if self.on_confirmed is not None:
                self.on_confirmed(last)
            on_done(appends, last)

    def _fail_all(self, error: LedgerError) -> None:
        pending = self.pending()
        self._in_flight.clear()
        self._unsent = []
        self._waiting.clear()
        self.pending_bytes = 0
        for on_done, appends in groupby(pending, attrgetter("on_done")):
            on_done([*appends], error)

    # -- rollover, snapshots and closing -------------------------------------------------------

    @property
    def _must_end(self) -> bool:
        return self._roll_wanted or self._stuck or self._close_wanted or self._snapshot is not None

    def _plan(self) -> LedgerPlan:
        return LedgerPlan(
            quorums=self._quorums(),
            properties=self._properties,
            stripe_entries=self.stripes.stripe_entries,
            writable_bookies=self._ledgers.writable_bookies,
        )

    def _create_next(self) -> None:
        is_missing = self._next is None or self._next.has_ended
        is_needed = is_missing and self.error is None and not self._close_wanted
        if is_needed and self._ledgers.metadata_available:
            self._next = NextLedger(self._ledgers, self._plan())

    def open_ahead(self) -> None:
        """Try once to open a ledger in advance, because appends are expected soon."""
        self._open_wanted = True
        self._kick()

    async def roll(self) -> None:
        """Close the open ledger once its pending entries are stored."""
        writer = self.writer
        if writer is None:
            return
        while self.error is None and not self._ledgers.metadata_available:
            await self._ledgers.clock.sleep(self._ledgers.limits.bookies_retry_s)
        self._roll_wanted |= self.writer is writer
        self._kick()
        while self._task is not None and (self.writer is writer or self._ended):
            # Do not wait for the task to finish: it may need space that is freed only after this
            # ledger is closed.
            recorded: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._record_waiters.append(recorded)
            await asyncio.wait({self._task, recorded}, return_when=asyncio.FIRST_COMPLETED)
        if self.state is ChainState.FENCED:
            self._check()

    async def replace_with_snapshot(self, records: Sequence[bytes]) -> None:
        """Write the records to a new ledger, which then replaces all earlier ledgers.

        Appends wait until the replacement is done. If the metadata store is unavailable, this
        raises ConnectionLoss and changes nothing.
        """
        if self._snapshot is not None:
            raise AlreadyClosed(f"a snapshot of {self._name} is already being written")
        self._check()
        if not self._ledgers.metadata_available:
            raise ConnectionLoss("the metadata store is not responding")
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._snapshot = _Snapshot(records, done, len(self.pending()))
        self._kick()
        await shield(done)

    async def close(self) -> None:
        """Store the pending entries, close the open ledger, and reject further appends."""
        if self.state in (ChainState.CLOSED, ChainState.FENCED):
            return
        self._close_wanted = True
        self._close_deadline_s = asyncio.get_running_loop().time() + CLOSE_TIMEOUT_S
        self._wake.set()
        if self._next is not None:
            self._next.discard()
        await self._finish()
        if self._next is not None:
            await self._next.wait_until_ended()

    async def _finish(self) -> None:
        """Wait until the chain's background task has no work left."""
        self._kick()
        while self._task is not None:
            await shield(self._task)
        if self.state is ChainState.FENCED:
            self._check()

    @property
    def _close_timed_out(self) -> bool:
        """Whether `close` was called and its timeout for pending entries has expired."""
        loop = asyncio.get_running_loop()
        return self._close_wanted and loop.time() >= self._close_deadline_s

    def _check(self) -> None:
        if self.error is not None:
            raise self.error

    def fence(self, error: LedgerError) -> None:
        """Stop the chain permanently. The outcome of pending appends is unknown."""
        if self.state in (ChainState.FENCED, ChainState.CLOSED):
            return
        self._move(ChainState.FENCED)
        self.error = error
        self._cancel_bookies()
        if self._next is not None:
            self._next.discard()
        if self.writer is not None:
            self.writer.abandon(str(error))
        self._fail_all(error)
        if self._snapshot is not None and not self._snapshot.done.done():
            self._snapshot.done.set_exception(error)
            self._snapshot.done.exception()  # mark it as retrieved; there may be no waiter
        self._wake.set()
        self._on_fenced(error)

    def _bookies_changed(self) -> None:
        self._wake.set()
        writer = self.writer
        if writer is None or self.state is not ChainState.WRITING:
            return
        self._note_growth(writer)
        if self._can_use_more_bookies(writer):
            self._roll_wanted = True
            self._kick()

    def _note_growth(self, writer: LedgerWriterHandle) -> None:
        if self._ledgers.writable_bookies <= max(self._placed_among, writer.metadata.ensemble_size):
            self._adds_since_growth = None
        elif self._adds_since_growth is None:
            self._adds_since_growth = 0

    def _can_use_more_bookies(self, writer: LedgerWriterHandle) -> bool:
        """Return whether the ledger has too few bookies, and the next one would get more."""
        metadata = writer.metadata
        return metadata.ensemble_size < min(
            metadata.wanted_ensemble_size, self._ledgers.writable_bookies
        )

    # -- the task that opens and closes ledgers ------------------------------------------------

    def _kick(self) -> None:
        """Start the task if it has work. Call this after each change of `_must_end`."""
        self._is_open = self.state is ChainState.WRITING and not self._must_end
        if self._task is None and self._has_work():
            self._task = asyncio.create_task(self._run(), name=f"{self._name} chain")

    def _has_work(self) -> bool:
        if self.state in (ChainState.FENCED, ChainState.CLOSED):
            return False
        if self.writer is not None:
            return self._must_end
        return self._must_end or self._open_wanted or bool(self._waiting or self._ended)

    async def _run(self) -> None:
        try:
            while self._has_work():
                await self._step()
        except (SessionExpired, AlreadyClosed) as error:
            self.fence(LedgerFenced(f"{self._name}: {error}"))
        except LedgerError as error:
            self.fence(error)
        except Exception as error:
            self.fence(LedgerFenced(f"internal error in {self._name}: {error!r}"))
            raise
        finally:
            self._task = None

    async def _step(self) -> None:
        ahead, self._open_wanted = self._open_wanted, False
        if self.writer is not None:
            await self._end_ledger(self.writer)
        elif self._snapshot is not None:
            await self._write_snapshot(self._snapshot)
        elif (self._waiting or ahead) and not self._close_timed_out:
            await self._open_ledger()
        elif self._ended:
            await self._record_ends()
        else:
            self._roll_wanted = self._stuck = False
            if self._close_wanted:
                self._end_chain()

    async def _record_ends(self) -> None:
        await self._recorder.record_chain(self._ended, None)
        self._ends_recorded()

    def _ends_recorded(self) -> None:
        self._ended.clear()
        waiting, self._record_waiters = self._record_waiters, []
        for one in waiting:
            if not one.done():
                one.set_result(None)

    def _end_chain(self) -> None:
        self._move(ChainState.CLOSED)
        self._cancel_bookies()
        self.error = LedgerClosed(f"{self._name} is closed")
        self._fail_all(self.error)

    async def _end_ledger(self, writer: LedgerWriterHandle) -> None:
        self._flush()
        self._move(ChainState.ENDING)
        await self._drained(writer)
        last_entry = await writer.close()
        if self.state is ChainState.FENCED:
            return
        while self._in_flight:  # certainly not stored
            self._waiting.extendleft(reversed(self._in_flight.pop()))
        self.writer = None
        self._roll_wanted = self._stuck = False
        self.last_ended = EndedLedger(writer.ledger_id, last_entry + 1, writer.length_bytes)
        self._ended.append(self.last_ended)
        self._move(ChainState.IDLE)

    async def _drained(self, writer: LedgerWriterHandle) -> None:
        """Wait until the entries in flight are stored.

        If the writer is blocked, return early and leave the entries for the next ledger. Waiting
        could deadlock on full bookies, because this ledger must be closed before it can be deleted
        to free space.
        """
        loop, retry_s = asyncio.get_running_loop(), self._ledgers.limits.bookies_retry_s
        while self._in_flight and not self._stuck and self.state is ChainState.ENDING:
            if self._close_timed_out or (
                not self._close_wanted and writer.blocked_reason is not None
            ):
                return
            self._wake.clear()
            next_check_s = loop.time() + retry_s
            if self._close_wanted:
                next_check_s = min(next_check_s, self._close_deadline_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(next_check_s):
                    await self._wake.wait()

    async def _open_ledger(self) -> None:
        self._move(ChainState.OPENING)
        writer = await self._new_writer()
        if writer is None:
            if self.state is ChainState.OPENING:
                self._move(ChainState.IDLE)
            return
        if self._was_full_soon:
            self._was_full_soon = False
            self._create_next()
        await self._adopt(writer, self._recorder.record_chain(self._ended, writer.ledger_id))
        if self.error is not None:
            writer.abandon(str(self.error))
            return
        self._ends_recorded()
        self._start_writing(writer)

    async def _adopt(
        self, writer: LedgerWriterHandle, recorded: Coroutine[None, None, None]
    ) -> None:
        """Wait for the metadata write that adds the writer's new ledger to the topic.

        If the write fails, stop the writer and raise the error. A failed write may still have been
        applied. So the topic's metadata is read again, and the ledger is deleted only if it is not
        listed there.
        """
        try:
            await recorded
        except LedgerError:
            writer.abandon("it could not be added to the topic record")
            if not await self._recorder.may_reference(writer.ledger_id):
                await self._discard(writer)
            raise

    async def _discard(self, writer: LedgerWriterHandle) -> None:
        """Delete a ledger that the topic's metadata does not list.

        A failed deletion is harmless, apart from the wasted space.
        """
        writer.abandon("the topic record does not list it")
        with contextlib.suppress(MetadataError):
            await self._ledgers.delete(writer.ledger_id)

    def _start_writing(self, writer: LedgerWriterHandle) -> None:
        self.writer = writer
        self._ledger_id = writer.ledger_id
        self._opened_s = self._ledgers.clock.monotonic_s()
        self._sent_entries = self._sent_bytes = 0
        writer.on_stopped = self._writer_stopped
        writer.on_stuck = self._writer_stuck
        # Both can have changed while the ledger was being created and listed.
        self._roll_wanted |= writer.metadata.close_requested or self._can_use_more_bookies(writer)
        self._adds_since_growth = None
        self._note_growth(writer)
        self._move(ChainState.WRITING)
        if writer.error is not None:
            # Repair recovered the ledger before `on_stopped` was set.
            self.fence(writer.error)
            return
        # Entries after the requested snapshot must not go into a ledger that it replaces.
        count = len(self._waiting) if self._snapshot is None else self._snapshot.covers
        self._unsent = [self._waiting.popleft() for _ in range(count)]
        self._flush()

    def _writer_stopped(self, error: LedgerError) -> None:
        if not isinstance(error, LedgerClosed):
            self.fence(error)

    def _writer_stuck(self) -> None:
        """Roll over to a new ledger at once, because the current writer cannot continue.

        Pending entries are written to the new ledger.
        """
        self._stuck = True
        self._wake.set()
        self._kick()

    async def _new_writer(self) -> LedgerWriterHandle | None:
        """Create a ledger as soon as enough bookies are available.

        Return None if the ledger is no longer needed.
        """
        limits = self._ledgers.limits
        if self._next is not None:
            plan = self._plan()
            if (created := await self._next.take(plan)) is not None:
                self._next = None
                self._placed_among = plan.writable_bookies
                return self._ledgers.writer_of(created)
        while self.error is None and not self._close_timed_out:
            self._wake.clear()
            reserved = self.reserved_ids.pop() if self.reserved_ids else None
            self._placed_among = self._ledgers.writable_bookies
            try:
                writer = await self._ledgers.create(
                    self._quorums(), self._properties, reserved, self.stripes.stripe_entries
                )
            except (NotEnoughBookies, ConnectionLoss, QuotaExceeded) as error:
                if not self._waiting and self._snapshot is None:
                    break
                self._waiting_for = f"{self._name} cannot open a ledger: {error}"
                if self._ended and isinstance(error, NotEnoughBookies):
                    await self._record_ends()
                try:
                    async with asyncio.timeout(limits.bookies_retry_s):
                        await self._wake.wait()
                except TimeoutError:
                    continue
            else:
                self._waiting_for = None
                return writer
        self._waiting_for = None
        return None

    async def _write_snapshot(self, snapshot: _Snapshot) -> None:
        if not snapshot.records:
            await self._recorder.record_snapshot(None)
            self._snapshot_done(snapshot, BEFORE_FIRST)
            return
        self._move(ChainState.OPENING)
        writer = await self._new_writer()
        if writer is None:
            error = self.error or LedgerClosed(f"{self._name} is closed")
            if not snapshot.done.done():
                snapshot.done.set_exception(error)
            self._snapshot = None
            if self.state is ChainState.OPENING:
                self._move(ChainState.IDLE)
            return
        writer.on_stuck = self._writer_stuck
        stored = asyncio.ensure_future(_add_all(writer, snapshot.records))
        if not await self._wait_until_stored(stored):
            stored.cancel()
            await self._discard(writer)
            self._stuck = False
            if self.error is None:
                self._move(ChainState.IDLE)
            return
        stored.result()
        await self._adopt(writer, self._recorder.record_snapshot(writer.ledger_id))
        if self.error is not None:
            writer.abandon(str(self.error))
            return
        self._snapshot_done(snapshot, Position(writer.ledger_id, writer.last_add_confirmed))
        self._start_writing(writer)

    async def _wait_until_stored(self, stored: asyncio.Future[None]) -> bool:
        """Wait for the given future, and return whether it completed.

        The wait ends early if the writer is stuck, the chain is fenced, or the close timeout
        expires.
        """
        stored.add_done_callback(lambda _: self._wake.set())
        while not stored.done():
            if self._stuck or self._close_timed_out or self.error is not None:
                return False
            self._wake.clear()
            deadline_s = self._close_deadline_s if self._close_wanted else None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(deadline_s):
                    await self._wake.wait()
        return True

    def _snapshot_done(self, snapshot: _Snapshot, stored: Position) -> None:
        self._snapshot = None
        self._ends_recorded()
        for _ in range(snapshot.covers):
            if self._waiting:  # unless a callback has fenced the chain
                covered = self._waiting.popleft()
                self.pending_bytes -= len(covered.body)
                covered.on_done([covered], stored)
        if not snapshot.done.done():
            snapshot.done.set_result(None)

    def _move(self, state: ChainState) -> None:
        invariant(
            state in TRANSITIONS[self.state],
            "M3",
            f"invalid transition from {self.state.value} to {state.value}",
        )
        self.state = state
        self._is_open = state is ChainState.WRITING and not self._must_end


async def _add_all(writer: LedgerWriterHandle, records: Sequence[bytes]) -> None:
    """Append the records to the ledger in order, and wait until every record is stored.

    If an append fails, raise its error.
    """
    done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    left = len(records)

    def added(result: EntryId | LedgerError) -> None:
        nonlocal left
        left -= 1
        if done.done():
            return
        if isinstance(result, LedgerError):
            done.set_exception(result)
        elif not left:
            done.set_result(None)

    for record in records:
        writer.add_nowait(record, added)
    await done
