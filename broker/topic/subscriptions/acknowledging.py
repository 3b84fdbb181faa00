"""Applies a subscription's acknowledgements to its `Progress`, and ends their delivery.

An acknowledgement changes the cursor at once, so that the message is not sent again. It is
confirmed once `ProgressWriter` has stored it. Only while nothing can be sent again, because its
consumer follows the log, one that nobody awaits may first be collected (M26).
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any

from broker.api.requests import EntryIds, EntryKey, MessagePosition
from broker.settings import BrokerLimits
from broker.topic.log.compacted_log import CompactedLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.on_done import OnDone
from broker.topic.state.encrypted_batches import MAX_MESSAGES
from broker.topic.subscriptions.aborts import Aborts
from broker.topic.subscriptions.collected import MAX_COLLECTED, Collected
from broker.topic.subscriptions.host import HelperHost
from broker.topic.subscriptions.progress_writer import ProgressWriter
from broker.topic.subscriptions.write_timer import WriteTimer
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.runtime.clock import Clock
from serverlib.pending_futures import PendingFutures

Acknowledge = Callable[[int, int, MessagePosition], None]
"""A function that acknowledges a message position.

Its arguments are the entry's first offset, the entry's message count, and the position. It raises
InvalidArgument if the position is invalid.
"""


class Acknowledging:
    """Finds the messages that positions name, reading the log if necessary."""

    def __init__(
        self,
        subscription: HelperHost,
        *,
        aborts: Aborts,
        writer: ProgressWriter,
        timer: WriteTimer,
        log: TopicLog,
        limits: BrokerLimits,
        clock: Clock,
    ) -> None:
        self._subscription = subscription
        self._progress = subscription.progress
        self._dispatcher = subscription.dispatcher
        self._view = subscription.dispatcher.view
        self._aborts = aborts
        self._writer = writer
        self._timer = timer
        self._collected: Collected | None = None
        self._log = log
        self._limits = limits
        self._clock = clock
        self.last_acknowledged_ms = 0
        self.acknowledged_messages = 0
        """It leaves out the messages that expire, or that an operator discards."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._returns = PendingFutures()
        """The tasks that read the inputs of aborted transactions, to redeliver them."""

    # --- acknowledgements from consumers

    def acknowledge(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
        *,
        is_awaited: bool,
    ) -> None:
        """Acknowledge messages, and call `on_done` once the acknowledgements are durable."""
        if len(individual) > self._limits.acknowledge_positions:
            on_done(
                InvalidArgument(
                    "too many messages in one acknowledgement: the limit is"
                    f" {self._limits.acknowledge_positions:,} (setting acknowledge_positions)"
                )
            )
            return
        self.apply_collected()
        self.last_acknowledged_ms = self._clock.wall_ms()
        self._apply(individual, cumulative, on_done, is_awaited=is_awaited)

    def collect(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
    ) -> bool:
        """Keep an acknowledgement for `apply_collected`. Return False if it must be applied now.

        Only stored, whole entries are collected, so that waiting cannot change their meaning.
        """
        if cumulative is None and type(individual) is EntryIds:
            ledger_id = individual.ledger_id
            entry_ids = individual.entry_ids
            last = self._log.last_position
            if not 0 < len(entry_ids) <= min(MAX_COLLECTED, self._limits.acknowledge_positions):
                return False
            if (ledger_id, max(entry_ids)) > (last.ledger_id, last.entry_id):
                return False
        elif cumulative is not None and not individual:
            ledger_id = cumulative.ledger_id
            entry_ids = [cumulative.entry_id]
            key = ledger_id, cumulative.entry_id
            if cumulative != MessagePosition(*key) or not self._view.mask_in_flight(key):
                return False
            if self._progress.aborted or self._progress.counts.pending:
                return False  # a later one may leave out what this one covers (X8)
        else:
            return False
        if self._collected is None or not self._collected.has_room(ledger_id, len(entry_ids)):
            self.apply_collected()
            self._collected = Collected(ledger_id)
            self._timer.add(self.apply_collected)
        self._collected.add(entry_ids, on_done, is_cumulative=cumulative is not None)
        self.last_acknowledged_ms = self._clock.wall_ms()
        return True

    def apply_collected(self) -> None:
        """Apply the collected acknowledgements. Their write begins like any that nobody awaits."""
        if (collected := self._collected) is not None:
            self._collected = None
            self._timer.discard(self.apply_collected)
            self._apply(
                collected.individual, collected.cumulative, collected.complete, is_awaited=False
            )

    def _apply(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
        *,
        is_awaited: bool,
    ) -> None:
        unknown: list[tuple[Acknowledge, MessagePosition]] = []
        invalid: InvalidArgument | None = None
        before = self.mark()
        if individual:
            individual = self._dispatcher.acknowledge_in_runs(individual)
        requested = [(self._acknowledge_one, position) for position in individual]
        if cumulative is not None:
            requested.append((self._acknowledge_through, cumulative))
        for acknowledge, position in requested:
            span = self._view.span_of((position.ledger_id, position.entry_id))
            must_wait = self._returns and position is cumulative
            if span is None or position.append_time_ms or must_wait:
                unknown.append((acknowledge, position))
                continue
            try:
                acknowledge(*span, position)
            except InvalidArgument as error:
                invalid = invalid or error
        self._count_since(before)
        if unknown:
            self.spawn(self._acknowledge_unknown(unknown, self._progress.epoch, invalid, on_done))
        else:
            self._confirm(on_done, invalid, is_awaited=is_awaited)

    def _confirm(
        self, on_done: OnDone, invalid: InvalidArgument | None, *, is_awaited: bool
    ) -> None:
        """Pass `invalid` to `on_done` once all is durable, or else the error of the write."""
        complete = on_done if invalid is None else (lambda error: on_done(error or invalid))
        self._writer.when_durable(complete, is_awaited=is_awaited)
        self._dispatcher.capacity_freed()

    def mark(self) -> tuple[int, int]:
        """Return the cursor's state, from which acknowledgements are counted without a loop."""
        cursor = self._progress.cursor
        return cursor.floor, cursor.acknowledged_above_floor

    def _count_since(self, mark: tuple[int, int]) -> None:
        cursor = self._progress.cursor
        passed = cursor.gaps.count(mark[0], cursor.floor)
        self.acknowledged_messages += passed + cursor.acknowledged_above_floor - mark[1]

    def committed(self, mark: tuple[int, int]) -> None:
        """Note that a transaction's acknowledgements have been applied since `mark`."""
        self._count_since(mark)
        self.last_acknowledged_ms = self._clock.wall_ms()

    def since_seek(
        self, individual: Sequence[MessagePosition], cumulative: MessagePosition | None
    ) -> tuple[Sequence[MessagePosition], MessagePosition | None]:
        """Return the acknowledgements without those for messages delivered before the last seek.

        The seek may require these messages to be delivered again, and a late acknowledgement would
        prevent that.
        """

        def counts(position: MessagePosition) -> bool:
            return position.epoch is None or position.epoch >= self._progress.epoch

        if not self._progress.epoch:
            return individual, cumulative
        if type(individual) is not EntryIds:  # those have no epoch
            individual = [*filter(counts, individual)]
        return individual, cumulative if cumulative is not None and counts(cumulative) else None

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that is cancelled when the subscription closes."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def spawn_return(self, work: Coroutine[Any, Any, None]) -> None:
        """Start to return aborted inputs. Cumulative acknowledgements wait for it (X8)."""
        self._returns.add(self.spawn(work))

    async def until_returned(self) -> None:
        """Wait until the aborted inputs that clients have returned so far are protected."""
        await self._returns.wait()

    async def _acknowledge_unknown(
        self,
        requested: Sequence[tuple[Acknowledge, MessagePosition]],
        epoch: int,
        invalid: InvalidArgument | None,
        on_done: OnDone,
    ) -> None:
        """Acknowledge messages that the dispatcher does not track, or whose time must be checked.

        The offsets of these messages are unknown, so their entries are read from the log. If the
        subscription leaves `epoch` by a seek, the remaining messages are not acknowledged.
        """
        for acknowledge, position in requested:
            try:
                if acknowledge == self._acknowledge_through:
                    await self.until_returned()
                entry = await self.entry_of(position)
                if epoch != self._progress.epoch:
                    break
                if entry is not None:
                    before = self.mark()
                    acknowledge(entry.first_ordinal, entry.count, position)
                    self._count_since(before)
            except InvalidArgument as error:
                invalid = invalid or error
            except MagnetarError as error:
                self._writer.write_soon()
                on_done(error)
                return
        self._confirm(on_done, invalid, is_awaited=True)

    async def entry_of(self, position: MessagePosition) -> StoredEntry | None:
        """Read the entry at a client's position, or return None if it is deleted."""
        if not self._log.was_trimmed(position.ledger_id):
            return await self._log.entry_of(position)
        if not self._subscription.reads_compacted:
            return None
        return await CompactedLog(self._log).compacted_entry(position)

    def _acknowledge_one(self, first: int, count: int, position: MessagePosition) -> None:
        mask = position.mask_of(count)
        if not mask and count == 1:
            mask = int(self._acknowledge_within(first, position))
        self._acknowledge_entry((position.ledger_id, position.entry_id), first, count, mask)

    def _acknowledge_entry(self, key: EntryKey, first: int, count: int, mask: int) -> None:
        """Acknowledge messages of a run of one entry, which need not be in flight."""
        self._progress.acknowledge(first, mask)
        if self._progress.counts.has_any:
            self._progress.forget_failures([(first, count)])
        self._dispatcher.settle(key, mask)

    def _acknowledge_within(self, ordinal: int, position: MessagePosition) -> bool:
        """Acknowledge messages of an encrypted batch (P5). Return whether none is left."""
        left = ~position.batch_mask
        if self._progress.cursor.mask(ordinal, 1):
            return True
        if left.bit_length() > MAX_MESSAGES:
            raise InvalidArgument(
                f"an encrypted batch of {left.bit_length():,} messages is acknowledged only as a"
                f" whole; send batches of at most {MAX_MESSAGES:,}"
            )
        return self._progress.acknowledge_encrypted(ordinal, left)

    def _acknowledge_through(self, first: int, count: int, position: MessagePosition) -> None:
        floor = first + position.cumulative_mask_of(count).bit_length()
        start = self._progress.cursor.floor
        kept = [one for one in self._view.chunks_needed_before(floor) if one >= start]
        left_out = self._aborts.unsettled_before(floor, position.abort_epoch)
        if not (kept or left_out):
            self._progress.acknowledge_below(floor)
            self._dispatcher.settle_below(floor)
        elif self._progress.acknowledge_around(floor, kept, left_out):
            self._dispatcher.settle_acknowledged()
        if count == 1 and not position.mask_of(count):
            self._acknowledge_one(first, count, position)

    # --- messages skipped by the broker

    def acknowledge_below(self, floor: int) -> None:
        """Acknowledge all messages before the ordinal `floor`."""
        if self._progress.cursor.floor < floor:
            self._progress.acknowledge_below(floor)
            self._dispatcher.settle_below(floor)
            self._writer.write_soon()
            self._dispatcher.schedule()

    def acknowledge_range(self, first: int, end: int) -> None:
        """Acknowledge the messages in `range(first, end)`. None of them may be in flight."""
        if first < end:
            self._progress.acknowledge_ranges([(first, end, -1)])
            self._dispatcher.settle_range(first, end)
            self._writer.write_soon()

    def acknowledge_mask(self, entry: StoredEntry, mask: int) -> None:
        """Acknowledge some messages of an entry without delivering them."""
        first = entry.first_ordinal
        if not self._subscription.name:  # a reader's cursor needs only this entry's bits
            self._progress.acknowledge_below(first)
        if mask := mask & ~self._progress.cursor.mask(first, entry.count):
            self._acknowledge_entry(entry.key, first, entry.count, mask)
            self._writer.write_soon()

    def acknowledge_ordinals(
        self, ranges: Iterable[tuple[int, int, int]], *, is_counted: bool
    ) -> None:
        """Acknowledge ranges of ordinals, as `Progress.acknowledge_ranges` describes."""
        before = self.mark()
        if self._progress.acknowledge_ranges(ranges):
            if is_counted:
                self._count_since(before)
            self._dispatcher.settle_acknowledged()
            self._writer.write_soon()
            self._dispatcher.schedule()

    def close(self) -> None:
        for task in sorted(self._tasks, key=lambda task: task.get_name()):
            task.cancel()
