"""Applies a subscription's acknowledgements, and makes them durable.

An acknowledgement changes the cursor at once, so that the message is not sent again. It is
confirmed once an ack quorum of bookies has stored it. Acknowledgements that arrive during a write
are collected in a *delta* for the next write.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Protocol

from broker.api.requests import MessagePosition
from broker.settings import BrokerLimits
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.dispatch.in_flight import Key
from broker.topic.dispatch.outcomes import OutcomeHandler
from broker.topic.log.compacted_log import CompactedLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.on_done import OnDone, done
from broker.topic.state.cursor import Cursor, OrdinalBitmap, full_mask
from broker.topic.state.encrypted_batches import MAX_MESSAGES
from broker.topic.state.redelivery import RedeliveryCounts, records_of
from broker.topic.state.state_records import Acknowledged, StateRecord
from broker.topic.subscriptions.aborts import Aborts
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.runtime.clock import Clock
from metadata.levels import ENCRYPTED_BATCHES
from serverlib.pending_futures import PendingFutures

Acknowledge = Callable[[int, int, MessagePosition], None]
"""A function that acknowledges a message position.

Its arguments are the entry's first offset, the entry's message count, and the position. It raises
InvalidArgument if the position is invalid.
"""


class AcknowledgingHost(Protocol):
    """The members of `Subscription` that `Acknowledging` uses."""

    name: str
    durable: bool
    epoch: int
    cursor: Cursor
    counts: RedeliveryCounts
    aborts: Aborts
    dispatcher: Dispatcher

    @property
    def reads_compacted(self) -> bool: ...

    def write_state(
        self, record: StateRecord, on_done: Callable[[MagnetarError | None], None]
    ) -> None: ...

    def position_moved(self) -> None:
        """Handle acknowledgements that have become durable."""

    def wake(self) -> None:
        """Resume dispatch."""


class Acknowledging:
    """Applies and stores one subscription's acknowledgements.

    All messages before the offset `durable_floor` are durably acknowledged.
    """

    def __init__(
        self,
        host: AcknowledgingHost,
        outcomes: OutcomeHandler,
        log: TopicLog,
        limits: BrokerLimits,
        clock: Clock,
        floor: int,
        *,
        level: Callable[[], int],
    ) -> None:
        self._level = level
        self._host = host
        self._outcomes = outcomes
        self._log = log
        self._limits = limits
        self._clock = clock
        self.durable_floor = floor
        self.last_acknowledged_ms = 0
        self._through = 0
        """The end of the last cumulative acknowledgement that had to leave out chunks."""
        self._delta = OrdinalBitmap()
        self._dirty = False
        self._waiting: list[OnDone] = []
        self._writing_since_s: float | None = None
        self._count_writes = 0
        """The number of records of failures and suspects that are being written."""
        self._flush_scheduled = False
        self._closed = False
        self._ended_by: MagnetarError | None = None
        """The error that stopped all writes, or None."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._returns = PendingFutures()
        """The tasks that read the inputs of aborted transactions, to redeliver them."""

    @property
    def stalled(self) -> bool:
        """Whether the current write has taken longer than `state_stall_s`."""
        since_s = self._writing_since_s
        return (
            since_s is not None and self._clock.monotonic_s() - since_s > self._limits.state_stall_s
        )

    @property
    def is_durable(self) -> bool:
        """Whether the whole cursor is durable."""
        is_written = not self._dirty and self._writing_since_s is None and self._ended_by is None
        return is_written and self.durable_floor == self._host.cursor.floor

    @property
    def _unwritten(self) -> bool:
        """Whether anything changed since the last write."""
        return self._dirty or self._host.counts.changed

    # --- acknowledgements from consumers

    def acknowledge(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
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
        self.last_acknowledged_ms = self._clock.wall_ms()
        unknown: list[tuple[Acknowledge, MessagePosition]] = []
        invalid: InvalidArgument | None = None
        if len(individual) > 1:
            individual = self._acknowledge_whole(individual)
        requested = [(self._acknowledge_one, position) for position in individual]
        if cumulative is not None:
            requested.append((self._acknowledge_through, cumulative))
        for acknowledge, position in requested:
            span = self._outcomes.span_of((position.ledger_id, position.entry_id))
            must_wait = self._returns and position is cumulative
            if span is None or position.append_time_ms or must_wait:
                unknown.append((acknowledge, position))
                continue
            try:
                acknowledge(*span, position)
            except InvalidArgument as error:
                invalid = invalid or error
        if unknown:
            self.spawn(self._acknowledge_unknown(unknown, invalid, on_done))
        else:
            self._settle_with(on_done, invalid)

    def committed(self) -> None:
        """Note that a transaction's acknowledgements have been applied."""
        self.last_acknowledged_ms = self._clock.wall_ms()

    def since_seek(
        self, individual: Sequence[MessagePosition], cumulative: MessagePosition | None
    ) -> tuple[Sequence[MessagePosition], MessagePosition | None]:
        """Return the acknowledgements without those for messages delivered before the last seek.

        The seek may require these messages to be delivered again, and a late acknowledgement would
        prevent that.
        """

        def counts(position: MessagePosition) -> bool:
            return position.epoch is None or position.epoch >= self._host.epoch

        if not self._host.epoch:
            return individual, cumulative
        return [*filter(counts, individual)], (
            cumulative if cumulative is not None and counts(cumulative) else None
        )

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
        invalid: InvalidArgument | None,
        on_done: OnDone,
    ) -> None:
        """Acknowledge messages that the dispatcher does not track, or whose time must be checked.

        The offsets of these messages are unknown, so their entries are read from the log. If the
        subscription seeks during the reads, the remaining messages are not acknowledged.
        """
        epoch = self._host.epoch
        for acknowledge, position in requested:
            try:
                if acknowledge == self._acknowledge_through:
                    await self.until_returned()
                entry = await self.entry_of(position)
                if epoch != self._host.epoch:
                    break
                if entry is not None:
                    acknowledge(entry.first_ordinal, entry.count, position)
            except InvalidArgument as error:
                invalid = invalid or error
            except MagnetarError as error:
                self.schedule_flush()
                on_done(error)
                return
        self._settle_with(on_done, invalid)

    async def entry_of(self, position: MessagePosition) -> StoredEntry | None:
        """Read the entry at a client's position, or return None if it is deleted."""
        if not self._log.was_trimmed(position.ledger_id):
            return await self._log.entry_of(position)
        if not self._host.reads_compacted:
            return None
        return await CompactedLog(self._log).compacted_entry(position)

    def _acknowledge_whole(self, positions: Sequence[MessagePosition]) -> list[MessagePosition]:
        """Acknowledge the whole entries in flight together, and return the other positions."""
        host = self._host
        settled, others = host.dispatcher.in_flight.settle_whole(positions)
        if not settled:
            return others
        self._dirty = True
        ranges = []
        first = end = settled[0].first_ordinal
        for sent in settled:
            if sent.first_ordinal != end:
                ranges.append((first, end))
                first = sent.first_ordinal
            end = sent.first_ordinal + sent.count
        ranges.append((first, end))
        acknowledged = OrdinalBitmap()
        for first, end in ranges:
            acknowledged.add_range(first, end)
        host.cursor.add_chunks(acknowledged.chunks.items())
        self._delta.add_chunks(acknowledged.chunks.items())
        if host.counts.has_any:
            for sent in settled:
                host.counts.forget(sent.first_ordinal)
        return others

    def _acknowledge_one(self, first: int, count: int, position: MessagePosition) -> None:
        host, mask = self._host, position.mask_of(count)
        if not mask and count == 1:
            mask = self._acknowledge_within(first, position)
        self._dirty = True
        if mask == full_mask(count):
            host.cursor.add_range(first, first + count)
            self._delta.add_range(first, first + count)
            host.counts.forget(first)
        else:
            host.cursor.add_mask(first, mask)
            self._delta.add_mask(first, mask)
            if first in host.counts and host.cursor.mask(first, count) == full_mask(count):
                host.counts.forget(first)
        self._outcomes.settle((position.ledger_id, position.entry_id), mask)

    def _acknowledge_within(self, ordinal: int, position: MessagePosition) -> int:
        """Acknowledge messages of an encrypted batch (P5). Return 1 if none is left, or else 0."""
        host = self._host
        left = ~position.batch_mask
        if host.cursor.mask(ordinal, 1):
            return 1
        if left.bit_length() > MAX_MESSAGES:
            raise InvalidArgument(
                f"an encrypted batch of {left.bit_length():,} messages is acknowledged only as a"
                f" whole; send batches of at most {MAX_MESSAGES:,}"
            )
        if host.durable and self._level() < ENCRYPTED_BATCHES:
            raise InvalidArgument(
                f"a part of the encrypted batch {position.ledger_id}:{position.entry_id} cannot be"
                " acknowledged until all brokers are upgraded; acknowledge all its messages"
            )
        return 0 if host.counts.encrypted.acknowledge_except(ordinal, left) else 1

    def _acknowledge_through(self, first: int, count: int, position: MessagePosition) -> None:
        self._advance_through(first, count, position)
        if count == 1 and not position.mask_of(count):
            self._acknowledge_one(first, count, position)

    def _advance_through(self, first: int, count: int, position: MessagePosition) -> None:
        floor = first + position.cumulative_mask_of(count).bit_length()
        start = self._host.cursor.floor
        chunks = self._host.dispatcher.sender.chunk_tracker
        kept = [ordinal for ordinal in chunks.needed_before(floor) if ordinal >= start]
        left_out = self._host.aborts.unsettled_before(floor, position.abort_epoch)
        if not (kept or left_out):
            self._advance(floor)
            return
        start = max(start, self._through)
        if not left_out:
            self._through = max(floor, self._through)
        for one in kept:
            left_out.add(one, one + 1)
        self.acknowledge_ordinals((*gap, -1) for gap in left_out.outside(start, floor))

    def _advance(self, floor: int) -> None:
        cursor = self._host.cursor
        cursor.advance(floor)
        self._dirty = True
        self._host.counts.forget_below(cursor.floor)
        self._outcomes.settle_below(floor)

    # --- messages skipped by the broker

    def acknowledge_below(self, first_ordinal: int) -> None:
        """Acknowledge all messages before the offset `first_ordinal`."""
        if self._host.cursor.floor < first_ordinal:
            self._advance(first_ordinal)
            self.schedule_flush()
            self._host.wake()

    def acknowledge_range(self, first: int, end: int) -> None:
        """Acknowledge the messages with offsets in `range(first, end)` without delivering them.

        None of these messages may be in flight.
        """
        if first < end:
            self._host.cursor.add_range(first, end)
            self._outcomes.settle_range(first, end)
            self._record_skipped(lambda _delta: self._note_range(first, end))

    def acknowledge_mask(self, key: Key, first: int, count: int, mask: int) -> None:
        """Acknowledge the entry's messages in the bitmap `mask` without delivering them."""
        host = self._host
        if not host.name:
            host.cursor.advance(first)  # a reader's cursor needs only this entry's bits
        mask &= ~host.cursor.mask(first, count)
        if mask:
            host.cursor.add_mask(first, mask)
            self._outcomes.settle(key, mask)
            self._record_skipped(lambda delta: delta.add_mask(first, mask))

    def acknowledge_ordinals(self, ranges: Iterable[tuple[int, int, int]]) -> None:
        """Acknowledge messages by offset. Each item of `ranges` is (first, end, bitmap).

        Bit i of the bitmap selects the message at offset `first + i`. A bitmap of -1 selects all of
        `range(first, end)`.
        """
        cursor = self._host.cursor
        before = cursor.floor, cursor.acknowledged_above_floor
        for first, end, mask in ranges:
            if mask >= 0:
                cursor.add_mask(first, mask)
                self._delta.add_mask(first, mask)
            else:
                cursor.add_range(first, end)
                self._note_range(first, end)
        if before != (cursor.floor, cursor.acknowledged_above_floor):
            self._outcomes.settle_acknowledged(cursor)
            self._record_skipped(lambda _delta: None)
            self._host.wake()

    def _note_range(self, first: int, end: int) -> None:
        cursor = self._host.cursor
        for start, stop in cursor.gaps.outside(max(first, cursor.floor), end):
            self._delta.add_range(start, stop)

    def _record_skipped(self, note: Callable[[OrdinalBitmap], None]) -> None:
        self._host.counts.forget_below(self._host.cursor.floor)
        if self._host.durable:
            note(self._delta)
            self._dirty = True
            self.schedule_flush()

    # --- durability

    def _settle_with(self, on_done: OnDone, invalid: InvalidArgument | None = None) -> None:
        """Call `on_done` once all acknowledgements so far are durable.

        If the write fails, `on_done` receives the write error. Otherwise it receives the value of
        `invalid`.
        """
        complete = on_done if invalid is None else (lambda error: on_done(error or invalid))
        writing = self._writing_since_s is not None or self._count_writes
        if not self._host.durable or not (self._unwritten or writing):
            self._dirty = self._dirty and self._host.durable
            self._delta = OrdinalBitmap()
            complete(None)
        else:
            self._waiting.append(complete)
            self.schedule_flush()
        self._host.wake()

    def schedule_flush(self) -> None:
        """Schedule a write of the changes."""
        if self._host.durable and not self._flush_scheduled and self._writing_since_s is None:
            self._flush_scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        """Write all pending changes.

        Changes made during this write are collected for the next write.
        """
        self._flush_scheduled = False
        host = self._host
        if self._writing_since_s is not None or self._closed:
            return
        for failed in records_of(host.name, host.counts.take_changes()):
            self._write_counts(failed)
        for suspected in host.counts.suspects.take_changes(host.name):
            self._write_counts(suspected)
        for partly in host.counts.encrypted.take_changes(host.name):
            self._write_counts(partly)
        if not self._dirty and not self._waiting:
            return
        floor, waiting = host.cursor.floor, self._waiting
        record = Acknowledged(host.name, floor, tuple(self._delta.above(floor)))
        self._delta = OrdinalBitmap()
        self._waiting = []
        self._dirty = False
        self._writing_since_s = self._clock.monotonic_s()
        epoch = host.epoch

        def written(error: MagnetarError | None) -> None:
            stalled = self.stalled
            self._writing_since_s = None
            if error is None and epoch == host.epoch:
                self.durable_floor = max(self.durable_floor, floor)
                host.position_moved()
            for on_done in waiting:
                on_done(error)
            if error is None and (self._unwritten or self._waiting):
                self.schedule_flush()
            if stalled:
                host.wake()

        host.write_state(record, written)

    def _write_counts(self, record: StateRecord) -> None:
        def written(_error: MagnetarError | None) -> None:
            self._count_writes -= 1

        self._count_writes += 1
        self._host.write_state(record, written)

    async def flushed(self) -> None:
        """Wait until all acknowledgements and redelivery counts so far are durable.

        Write errors propagate.
        """
        if not self._host.durable:
            return
        if self._ended_by is not None:
            raise self._ended_by
        if self._closed or not (
            self._unwritten
            or self._writing_since_s is not None
            or self._waiting
            or self._count_writes
        ):
            return
        await done(self._settle_with)

    # --- seeking and closing

    def forget_delta(self) -> None:
        """Discard unwritten acknowledgements after a seek."""
        self._through = 0
        self._delta = OrdinalBitmap()

    def complete(self, error: MagnetarError | None) -> None:
        """Complete all pending acknowledgements.

        If `error` is None, they succeed. Otherwise they fail with that error, and so do later calls
        of `flushed`.
        """
        self._ended_by = error
        waiting, self._waiting = self._waiting, []
        for on_done in waiting:
            on_done(error)

    def close(self) -> None:
        """Stop writing, and cancel the tasks."""
        self._closed = True
        for task in sorted(self._tasks, key=lambda task: task.get_name()):
            task.cancel()
