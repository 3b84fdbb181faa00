"""Reads a topic's log for one subscription, from the tail cache or by reading ahead."""

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress

from broker.settings import BrokerLimits
from broker.topic.log.compacted_log import ReadableLog
from broker.topic.log.holes import LOST
from broker.topic.log.run import ENTRY_OVERHEAD_BYTES, Run, Stretch, runs_of
from broker.topic.log.stored_entry import StoredEntry
from ledger.position import Position
from magnetar.errors import CorruptRecord, MagnetarError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock

LOST_RETRY_S = 10.0
"""The interval at which a lost entry is read again and the loss is reported to consumers."""
NO_LIMIT = 1 << 63
SEEK_READ_BYTES = 32 << 10
"""The size of the first read after a seek. Each further read is `SEEK_READ_GROWTH` times larger."""
SEEK_READ_GROWTH = 4


class LogReader:
    """Returns the entries before the first open transaction, reading ahead in the background.

    If `next` returns None because a read is needed, `wake` is called when the read completes. One
    read of up to `read_ahead_bytes` runs at a time. The memory budget may shorten it.

    If entries are lost, the reader stops and calls `on_held_up` with the reason every
    `LOST_RETRY_S`. It continues once an operator has skipped the lost messages. To detect this, it
    calls `given_up_below`, which returns the number of the first message after the skipped ones.
    """

    def __init__(
        self,
        log: ReadableLog,
        limits: BrokerLimits,
        clock: Clock,
        wake: Callable[[], None],
        given_up_below: Callable[[], int] = lambda: 0,
        on_held_up: Callable[[str], None] = lambda _reason: None,
    ) -> None:
        self._on_held_up = on_held_up
        self._given_up_below = given_up_below
        self._next_ordinal = 0
        self.log = log
        self._limits = limits
        self._clock = clock
        self._wake = wake
        self._buffer: deque[Run] = deque()
        self._place = 0
        """The place of the next entry in the first run of the buffer."""
        self._buffered_bytes = 0
        self._memory_bytes = 0
        self._read_ahead = log.memory.read_ahead
        self._refill_bytes = 0
        """The next read starts when the buffer falls below this size."""
        self._growing_bytes = NO_LIMIT
        """The limit of the next read, while reads grow after a seek."""
        self._ledger_id = -1
        self._entry_id = -1
        self._task: asyncio.Task[None] | None = None
        self.problem: str | None = None
        self.limit = NO_LIMIT
        """`next` returns no entry from this ordinal on."""
        self._refused_ordinal = -1
        self._unstable_ordinal = -1
        """The ordinal of an entry that was read too early. Reads wait until it is stable."""

    def seek(self, after: Position) -> None:
        """Continue reading after this position. It need not be an `exact` one of the log."""
        self.close()
        self._ledger_id, self._entry_id = after.ledger_id, after.entry_id
        self._next_ordinal = 0

    def start_small(self) -> None:
        """Read little and only on demand at first, since a consumer may soon seek again."""
        self._growing_bytes = SEEK_READ_BYTES

    def read_again(self) -> None:
        """Drop what was read ahead, and continue at the same position."""
        self.seek(Position(LedgerId(self._ledger_id), EntryId(self._entry_id)))

    @property
    def at_end(self) -> bool:
        """Whether all stored entries have been returned."""
        last = self.log.last_position
        return not self._buffer and (self._ledger_id, self._entry_id) >= (
            last.ledger_id,
            last.entry_id,
        )

    @property
    def is_reading(self) -> bool:
        """Whether `next` waits for a read."""
        return self._task is not None and not self._buffer

    @property
    def stopped_at(self) -> int | None:
        """The next ordinal if all entries before `limit` have been returned, and otherwise None."""
        ordinal = self.log.end_ordinal if self.at_end else self._refused_ordinal
        return ordinal if ordinal >= self.limit else None

    def close(self) -> None:
        """Stop reading and drop what was read ahead."""
        self._refused_ordinal = -1
        self.evict()

    def evict(self) -> None:
        """Drop what was read ahead. `next` reads it again."""
        self._unstable_ordinal = -1
        if self._buffer:
            self._next_ordinal = self._buffer[0].ordinals[self._place]
            self._buffer[0].on_derived = None
            self._read_ahead.hold(self.log.tenant, self, 0)
        if self._task is not None:
            self._task.cancel()
            self._task = None
        self._buffer.clear()
        self._place = 0
        self._buffered_bytes = 0

    def next(self) -> StoredEntry | None:
        """Return the next entry and advance, or return None if the entry is not in memory."""
        if self._buffer:
            run = self._buffer[0]
            entry = run.entries[self._place]
            if entry.first_ordinal >= self.limit:
                self._refused_ordinal = entry.first_ordinal
                return None
            self.skip(run, self._place + 1)
            return entry
        cached = self.log.cached(self._ledger_id, self._entry_id + 1)
        if cached is None:
            if self._task is None:
                self._read_after(self._ledger_id, self._entry_id)
            return None
        if cached.first_ordinal >= min(self.limit, self.log.transactions.open_from):
            self._refused_ordinal = cached.first_ordinal
            return None
        self._entry_id += 1
        return cached

    def upcoming(self) -> Stretch | None:
        """Return the plain entries of one run that `next` would return first. They may be none."""
        if self._buffer:
            run = self._buffer[0]
            start = self._place
            end = len(run.entries)
            limit = self.limit
        elif (cached := self.log.cached_from(self._ledger_id, self._entry_id + 1)) is not None:
            run, start, end = cached
            limit = min(self.limit, self.log.transactions.open_from)
        else:
            return None
        if limit < run.ordinals[end]:
            end = bisect_left(run.ordinals, limit)
        return run, start, min(end, run.plain_end(start))

    def skip(self, run: Run, end: int) -> None:
        """Advance to a later place in the run of the next entry."""
        self._ledger_id = run.ledger_id
        self._entry_id = run.entry_id + end - 1
        if not self._buffer:
            return
        newest = self._buffer[-1].entries[-1]
        self._buffered_bytes -= run.offsets[end] - run.offsets[self._place]
        self._place = end
        if end == len(run.entries):
            self._buffer.popleft().on_derived = None
            self._memory_bytes -= run.memory_bytes
            self._place = 0
            if not self._buffer:
                self._count_buffer()
        if self._task is None and self._buffered_bytes < self._refill_bytes:
            self._read_after(newest.ledger_id, newest.entry_id)

    def skip_if_next(self, stretch: Stretch) -> bool:
        """Advance past entries of the tail cache, if `next` would return all of them first."""
        run, start, end = stretch
        if self._entry_id + 1 != run.entry_id + start or self._ledger_id != run.ledger_id:
            return False
        if self._buffer or self._task is not None or self.limit != NO_LIMIT:
            return False
        self._entry_id += end - start
        return True

    def _count_buffer(self) -> None:
        self._memory_bytes = sum([run.memory_bytes for run in self._buffer])
        self._read_ahead.hold(self.log.tenant, self, self._memory_bytes)

    def _count_derived(self, _run: Run, size_bytes: int) -> None:
        self._memory_bytes += size_bytes
        self._read_ahead.hold(self.log.tenant, self, self._memory_bytes)

    def _read_after(self, ledger_id: int, entry_id: int) -> None:
        after = Position(LedgerId(ledger_id), EntryId(entry_id))
        if after >= self.log.last_position:
            return
        if self._unstable_ordinal >= self.log.transactions.open_from:
            if not self._buffer:
                self._refused_ordinal = self._unstable_ordinal
            return
        if self.log.cached(ledger_id, entry_id + 1) is not None:
            return
        self._task = asyncio.get_running_loop().create_task(self._read(after))

    def _is_inexact(self, after: Position) -> bool:
        return after.entry_id < 0 <= after.ledger_id and not self._next_ordinal

    async def _read(self, after: Position) -> None:
        while True:
            try:
                if self._is_inexact(after):
                    after = max(after, await self.log.before_ordinal(self._given_up_below()))
                found = await self._read_entries(after)
                self.problem = None
                break
            except LOST as error:
                behind = await self._wait_for_skip(after, error)
                if behind is not None:
                    after = behind
            except MagnetarError as error:
                # The entries are unavailable, not lost: retry, and never skip them.
                self.problem = f"cannot read after {after}: {error}"
                await self._clock.sleep(self._limits.read_retry_s)
                if isinstance(error, CorruptRecord):  # this may last until an operator skips them
                    with suppress(MagnetarError):
                        after = max(after, await self.log.before_ordinal(self._given_up_below()))
        self._task = None
        stable = self.log.stable(found)
        self._buffer.extend(runs_of(stable, self._count_derived))
        self._buffered_bytes += sum(len(entry.body) for entry in stable)
        self._count_buffer()
        if len(stable) < len(found):
            self._unstable_ordinal = found[len(stable)].first_ordinal
        if stable:
            self._next_ordinal = stable[-1].end_ordinal
        if found:
            self._wake()
        elif after > Position(LedgerId(self._ledger_id), EntryId(self._entry_id)):
            # The end of the log was lost, and given up.
            self._ledger_id, self._entry_id = after.ledger_id, after.entry_id

    async def _read_entries(self, after: Position) -> list[StoredEntry]:
        # Retries take no permit, or an outage would slow down the reads of all other topics.
        async with nullcontext() if self.problem else self._read_ahead.reads.permit():
            max_bytes = self._read_ahead.read_bytes(self.log.tenant)
            max_entries = self._limits.read_ahead_entries
            if max_bytes < self._limits.read_ahead_bytes:
                max_entries = min(max_entries, max_bytes // ENTRY_OVERHEAD_BYTES)
            found = await self.log.read(after, max_entries, min(max_bytes, self._growing_bytes))
        if self._growing_bytes < max_bytes:
            self._growing_bytes *= SEEK_READ_GROWTH
            self._refill_bytes = 0
            return found
        self._growing_bytes = NO_LIMIT
        # An entry that exceeds this reader's part of the budget would be evicted before its use.
        fits = found and len(found[-1].body) <= self._read_ahead.buffer_bytes(self.log.tenant)
        self._refill_bytes = max_bytes if fits else 0
        return found

    async def _wait_for_skip(self, after: Position, error: MagnetarError) -> Position | None:
        """Wait until an operator skips the lost entries, and return the position after which to
        read on.

        Return None if it is time to retry the failed read instead. A copy of the lost entries may
        have become available again.
        """
        try:
            hole = await self.log.hole_after(after, error)
        except MagnetarError as unknown:
            self.problem = f"cannot read after {after}: {unknown}"
            await self._clock.sleep(self._limits.read_retry_s)
            return None
        following, last = hole.following, self.log.last_position
        end = self.log.end_ordinal if following is None else following.first_ordinal
        messages = self.log.gaps.count(max(self._next_ordinal, self._given_up_below()), end)
        attempts_left = LOST_RETRY_S / self._limits.read_retry_s
        while self._given_up_below() < end:
            if self.problem is None or attempts_left <= 0:
                self.problem = (
                    f"{hole}; to skip their messages (at most {messages}), acknowledge all earlier"
                    " ones and run `magnetar admin subscriptions skip`"
                )
                self._on_held_up(self.problem)
            if attempts_left <= 0:
                return None
            attempts_left -= 1
            await self._clock.sleep(self._limits.read_retry_s)
        self.problem = None
        if following is None:
            return last
        return Position(LedgerId(following.ledger_id), EntryId(following.entry_id - 1))
