"""Runs the state machine of `ledger.writer` with asyncio.

Adding an entry needs no coroutine and no Future: `add_nowait` sends the entry, and replies and
completions use callbacks. The slow operations are ensemble changes, closing, and reading changed
metadata. Each ledger has a background task that runs these operations one at a time. The task
exists only while there is work.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial

from ledger.bookie_client import BookieClient
from ledger.health import BookieHealth
from ledger.ledger_record import Conflict, LedgerRecords
from ledger.limits import LedgerLimits
from ledger.open_writers import OpenWriters
from ledger.outbox import AddQueue, Outbox
from ledger.overload import NEVER_REFUSED, HeldAdd, Overload
from ledger.placement import Candidate
from ledger.range_reader import RangeReader
from ledger.wire import AddRequest, LedgerEntry, Status
from ledger.writer import (
    Complete,
    Effects,
    LedgerWriter,
    SendAdd,
    SlotFailed,
    Stop,
    Target,
    WriteMetadata,
    WriterState,
)
from magnetar.concurrency.shielded import shield
from magnetar.errors import AlreadyClosed, EntryUnknown, LedgerError, LedgerNotFound, SessionExpired
from magnetar.ids import BookieId, EntryId, LedgerId
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Buffer
from metadata.bookies import BookieDirectory
from metadata.ledgers import LedgerMetadata
from serverlib.runtime.cycles import free_when_unused

OnAdded = Callable[[EntryId | LedgerError], None]
"""The callback of an add. Callbacks run once each, in the order of the adds.

The argument is the id of the add's last entry, LedgerClosed (certainly not stored) or LedgerFenced
(outcome unknown).
"""

_log = logging.getLogger(__name__)


class LedgerWriterHandle:
    """The handle for writing to one open ledger. Create it with `LedgerStore.create`."""

    def __init__(
        self,
        core: LedgerWriter,
        client: BookieClient,
        records: LedgerRecords,
        range_reader: RangeReader,
        health: BookieHealth,
        directory: BookieDirectory,
        clock: Clock,
        limits: LedgerLimits,
        writers: OpenWriters,
        outbox: Outbox,
    ) -> None:
        self.is_striped = core.is_striped
        self.takes_groups = not core.is_striped or core.metadata.stripe_entries > 1
        """Whether `add_group` may be given several entries (R22)."""
        self._max_fragments = limits.max_fragments
        self._overload = Overload(clock, limits, writers.late_bytes, self._send_held)
        self._core = core
        self._writers = writers
        writers.by_id[self.ledger_id] = self
        self._client = client
        self._outbox = outbox
        self._queues: dict[tuple[Target, ...], AddQueue] = {}
        self._targets = core.first_targets
        self.queue = self._queue_for(self._targets)
        """The queue of `_targets`, which are those of the last add."""
        self._records = records
        self._range_reader = range_reader
        self._health = health
        self._directory = directory
        self._waiting: deque[tuple[int, OnAdded]] = deque()
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._record_changed = False
        self._close_wanted = False
        self._end: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._stopped: LedgerError | None = None
        self.on_stopped: Callable[[LedgerError], None] | None = None
        """Called once when the writer stops, after the callbacks of all pending entries."""
        self.on_stuck: Callable[[], None] | None = None
        """Called when the owner should roll over to a new ledger.

        There are three causes: this ledger's failed bookies cannot be replaced, the ledger has too
        many fragments, or re-replication needs the ledger closed.
        """
        self._cancels = [
            directory.on_change(self._bookies_changed),
            records.repository.watch(self.ledger_id, core.version, self._record_may_have_changed),
        ]

    @property
    def ledger_id(self) -> LedgerId:
        return self._core.metadata.ledger_id

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as the writer last saw it."""
        return self._core.metadata

    @property
    def last_add_confirmed(self) -> EntryId:
        """The highest entry id up to which all entries are stored, or -1."""
        return self._core.last_add_confirmed

    @property
    def last_add_pushed(self) -> EntryId:
        """The highest entry id assigned so far."""
        return self._core.last_add_pushed

    @property
    def length_bytes(self) -> int:
        """The total size of the confirmed entries."""
        return self._core.length_bytes

    @property
    def pending_bytes(self) -> int:
        """The total size of the entries that are not confirmed yet."""
        return self._core.pending_bytes

    @property
    def stripe_room(self) -> int:
        """How many entries the next `add_group` may be given, if the ledger is striped."""
        return self._core.stripe_room

    @property
    def error(self) -> LedgerError | None:
        """The error that stopped this writer, or None while it accepts entries."""
        return self._stopped

    @property
    def blocked_reason(self) -> str | None:
        """A message for operators that says why entries cannot be stored now, or None."""
        core = self._core
        if self._stopped is not None or core.reaches_quorum:
            return None
        failed = ", ".join(core.ensemble[slot] for slot in core.failed_slots)
        text = (
            f"ledger {self.ledger_id} needs {core.metadata.ack_quorum} bookies to store an entry,"
            f" but these have failed and have no replacement: {failed}"
        )
        why = self._directory.why_read_only()
        return f"{text}; {why}" if why else text

    @property
    def beyond_repair(self) -> bool:
        """Whether this ledger cannot reach its ack quorum, although a new ledger could.

        This happens if the quorum needs a bookie that is banned from this ledger only. A bookie is
        banned if it already had an entry with the same id but a different body.

        It also happens if the ledger is striped over a bookie that is gone and has no replacement.
        A new ledger gets a smaller ensemble, but only once that bookie is no longer registered.
        """
        core = self._core
        if core.reaches_quorum or core.state is not WriterState.OPEN:
            return False
        usable = self._usable()
        banned = core.banned
        lasting = [one for one in usable if one.bookie_id not in banned]
        if len(usable) < core.metadata.ack_quorum:
            return False
        writable = self._health.writable(state=core.metadata.is_state)
        return len(lasting) < core.metadata.ack_quorum or len(usable) == len(writable)

    def _usable(self) -> list[Candidate]:
        return self._health.usable(state=self._core.metadata.is_state)

    def add_nowait(self, body: Buffer, on_done: OnAdded) -> None:
        """Add an entry without waiting for it to be stored.

        Raises LedgerClosed or LedgerFenced if the ledger accepts no more entries.
        """
        self.add_group((body,), on_done)

    def add_group(self, entries: Sequence[Buffer], on_done: OnAdded) -> None:
        """Like `add_nowait`, for consecutive entries that share one add and one callback."""
        if self._stopped is not None:
            raise self._stopped
        send = self._core.add(*entries)
        self._waiting.append((send.request.entry_id + len(entries) - 1, on_done))
        self._send(send)

    async def add(self, body: Buffer) -> EntryId:
        """Add an entry, wait until it is stored, and return its id."""
        future: asyncio.Future[EntryId] = asyncio.get_running_loop().create_future()
        self.add_nowait(body, partial(_resolve, future))
        return await future

    async def read(self, first: EntryId, max_entries: int, max_bytes: int) -> list[LedgerEntry]:
        """Return entries from `first` on, never above the LAC (R15).

        Raises EntryUnknown or EntryNotFound.
        """
        confirmed = self.last_add_confirmed
        if first > confirmed:
            raise EntryUnknown(f"entry {first} of ledger {self.ledger_id} is not confirmed")
        self._outbox.copies.send_collected()  # any bookie of a write set may be asked
        return await self._range_reader.read(
            self._core.metadata, first, confirmed, max_entries, max_bytes
        )

    async def close(self) -> EntryId:
        """Close the ledger at the LAC, and return the id of its last entry.

        Pending adds fail with LedgerClosed. Raises LedgerFenced if another process has closed the
        ledger or is recovering it.
        """
        if self._core.state is not WriterState.CLOSED:
            self._close_wanted = True
            self._kick()
            await shield(self._end)
        return self.last_add_confirmed

    def abandon(self, reason: str) -> None:
        """Stop immediately, without writing metadata. The outcome of pending adds is unknown."""
        self.execute(self._core.fence(reason))

    # -- effects -------------------------------------------------------------------------------

    def _send(self, send: SendAdd) -> None:
        if send.targets is not self._targets:
            self._targets = send.targets
            self.queue = self._queue_for(send.targets)
            self.queue.keep_order()
        self._outbox.add(self.queue, self, send)

    def _queue_for(self, targets: tuple[Target, ...]) -> AddQueue:
        if (queue := self._queues.get(targets)) is None:
            if len(self._queues) > self.metadata.ensemble_size:
                self._queues.clear()
            bookies = (target.bookie for target in targets)
            queue = self._queues[targets] = self._outbox.queue_for(
                bookies, self.metadata.ack_quorum
            )
        return queue

    def on_stored(self, send: SendAdd, bookies: Collection[BookieId]) -> Effects:
        """Count successful replies. The caller must `execute` the result in the same turn."""
        return self._core.add_stored(send, bookies)

    def on_reply(self, send: SendAdd, bookie: BookieId, status: Status) -> None:
        for target in send.targets:
            if target.bookie == bookie:
                self._on_reply(target, send.request, NEVER_REFUSED, status)

    def _on_reply(
        self, target: Target, request: AddRequest, deadline_s: float, status: Status
    ) -> None:
        if self._writers.is_paused:
            self._writers.delay(partial(self._on_reply, target, request, deadline_s, status))
            return
        if (
            status is Status.OVERLOADED
            and self._core.expects(target, request.entry_id)
            and self._overload.hold(
                target,
                request,
                deadline_s,
                is_confirmed=request.entry_id <= self.last_add_confirmed,
            )
        ):
            return
        effects = self._core.add_reply(target.slot, target.generation, request.entry_id, status)
        if effects:
            self.execute(effects)

    def _send_held(self, held: HeldAdd) -> None:
        if self._core.expects(held.target, held.request.entry_id):
            on_reply = partial(self._on_reply, held.target, held.request, held.deadline_s)
            self._client.add_nowait(held.target.bookie, held.request, on_reply)

    def execute(self, effects: Effects) -> WriteMetadata | None:
        """Carry out the effects, except for a metadata write, which is returned to the caller."""
        write = None
        for effect in effects:
            if isinstance(effect, Complete):
                self._complete(effect.last_entry)
            elif isinstance(effect, SendAdd):
                self._send(effect)
            elif isinstance(effect, SlotFailed):
                _log.warning(
                    "bookie %s failed an add of ledger %d: %s",
                    effect.bookie,
                    self.ledger_id,
                    effect.status.name,
                )
                self._health.failed(effect.bookie)
                self._kick()
            elif isinstance(effect, Stop):
                self._stop(effect.error)
            else:
                write = effect
        return write

    def _complete(self, last_entry: EntryId) -> None:
        """Call the callbacks of the entries up to `last_entry`, in order.

        A callback may add entries or stop this writer.
        """
        waiting = self._waiting
        while waiting and waiting[0][0] <= last_entry:
            entry_id, on_done = waiting.popleft()
            on_done(EntryId(entry_id))

    def _stop(self, error: LedgerError) -> None:
        self._stopped = error
        self._outbox.copies.send_collected()
        self._writers.by_id.pop(self.ledger_id, None)
        for cancel in self._cancels:
            cancel()
        if self._core.state is not WriterState.CLOSED:
            self._overload.cancel()
        if self._timer is not None:
            self._timer.cancel()
        while self._waiting:
            self._waiting.popleft()[1](error)
        if not self._end.done():
            if self._core.state is WriterState.CLOSED:
                self._end.set_result(None)
            else:
                self._end.set_exception(error)
                self._end.exception()  # avoids the "exception was never retrieved" warning
        if self.on_stopped is not None:
            self.on_stopped(error)
        free_when_unused(self)

    # -- metadata ------------------------------------------------------------------------------

    def _record_may_have_changed(self) -> None:
        self._record_changed = True
        self._kick()

    def _bookies_changed(self) -> None:
        if self._core.failed_slots:
            self._kick()

    def _kick(self) -> None:
        """Start the background task for ensemble changes and closing.

        Do nothing if the task is already running or the writer has stopped.
        """
        if self._stopped is None and self._task is None:
            self._task = asyncio.create_task(
                self._maintain(), name=f"ledger {self.ledger_id} maintenance"
            )

    def _has_work(self) -> bool:
        if self._stopped is not None:
            return False
        return (
            self._close_wanted or self._record_changed or self._core.can_be_repaired(self._usable())
        )

    async def _maintain(self) -> None:
        try:
            while self._has_work():
                try:
                    await self._step()
                except (AlreadyClosed, SessionExpired, LedgerNotFound) as error:
                    self.execute(self._core.fence(str(error)))
                except Exception as error:
                    # Fence the writer: nothing else would finish the work, and callers would wait
                    # forever.
                    _log.exception("the maintenance of ledger %d failed", self.ledger_id)
                    self.execute(self._core.fence(f"its maintenance failed: {error!r}"))
        finally:
            self._task = None
            self._schedule_retry()
        if (
            self._stopped is None
            and self.on_stuck is not None
            and (
                self.beyond_repair
                or len(self.metadata.fragments) > self._max_fragments
                or self.metadata.close_requested
            )
        ):
            self.on_stuck()

    async def _step(self) -> None:
        core = self._core
        if self._close_wanted and not self._record_changed:
            metadata, version = core.metadata, core.version  # the write fails if they are stale
        else:
            self._record_changed = False
            metadata, version = await self._records.read(self.ledger_id)
        await self._writers.wait_for_resume()  # an ensemble change can confirm entries too
        if self._close_wanted:
            effects = core.begin_close(metadata, version)
        else:
            effects = core.repair(metadata, version, self._usable())
        write = self.execute(effects)
        while write is not None:
            self._outbox.copies.send_collected()  # the write may seal a fragment (R27)
            outcome = await self._records.write(write.metadata, write.version)
            await self._writers.wait_for_resume()
            if isinstance(outcome, Conflict):
                effects = core.metadata_conflict(outcome.metadata, outcome.version)
            else:
                effects = core.metadata_written(write.metadata, outcome)
            write = self.execute(effects)

    def _schedule_retry(self) -> None:
        """Set a timer to retry replacing failed bookies when the next bookie leaves quarantine.

        A timer is needed because the end of a quarantine triggers no event.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._stopped is not None or not self._core.failed_slots:
            return
        wait_s = self._health.next_release_s()
        if wait_s is not None:
            self._timer = asyncio.get_running_loop().call_later(wait_s + 0.001, self._kick)


def _resolve(future: asyncio.Future[EntryId], result: EntryId | LedgerError) -> None:
    if future.done():
        return
    if isinstance(result, LedgerError):
        future.set_exception(result)
    else:
        future.set_result(result)
