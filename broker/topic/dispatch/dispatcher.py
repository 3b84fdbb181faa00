"""Sends a subscription's messages to its consumers, and tracks them until they are acknowledged.

Within a priority, redeliveries go first, in log order, then new messages. The `Mode` decides how
consumers share them.
Dispatch runs in *turns*: it sends up to `TURN_BYTES`, and then yields to the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Protocol

from broker.api.requests import ConsumerEvent, HeldUp
from broker.settings import BrokerLimits
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.entry_cache import EntryCache
from broker.topic.dispatch.in_flight import InFlightEntries, InFlightEntry, Key, Part
from broker.topic.dispatch.key_order import KeyOrder
from broker.topic.dispatch.mode import Mode
from broker.topic.dispatch.ordered_turn import OrderedTurn
from broker.topic.dispatch.outcomes import Order, OutcomeHandler, OutcomeHost
from broker.topic.dispatch.partly_sent import PartlySentEntries
from broker.topic.dispatch.picker import picker_for
from broker.topic.dispatch.plain_turn import PlainTurn
from broker.topic.dispatch.range_slots import RangeSlots
from broker.topic.dispatch.sender import Sender, SenderHost
from broker.topic.dispatch.throttle import DispatchThrottle
from broker.topic.dispatch.waiting import Waiting
from broker.topic.log.compacted_log import CompactedLog, ReadableLog
from broker.topic.log.epoch_gate import EpochGate
from broker.topic.log.filtered_log import FilteredLog, FilterHost
from broker.topic.log.log_reader import LogReader
from broker.topic.log.priority_reader import PriorityReader
from broker.topic.log.topic_log import TopicLog
from broker.topic.rates.rate import Limit
from broker.topic.rates.rate_queue import RateQueue
from broker.topic.traffic import TrafficCounter
from ledger.position import Position
from magnetar.concurrency.waiters import Waiters
from magnetar.runtime.clock import Clock

TURN_BYTES = 1 << 20


class DispatchHost(SenderHost, OutcomeHost, FilterHost, Protocol):
    """The members of `Subscription` that `Dispatcher` and its helper classes use."""

    def may_dispatch(self) -> bool: ...

    def turn_ended(self) -> None:
        """Handle the end of a dispatch turn, after which no more messages can be sent for now."""


class Dispatcher:
    """Delivers one subscription's messages to its consumers.

    Pass `tracked=False` for a reader. A reader never acknowledges, so its messages are not tracked
    after delivery.
    """

    def __init__(
        self,
        host: DispatchHost,
        log: TopicLog,
        limits: BrokerLimits,
        clock: Clock,
        mode: Mode,
        shared_rates: tuple[RateQueue, ...],
        *,
        tracked: bool,
    ) -> None:
        self._host = host
        self._log = log
        self._limits = limits
        self._clock = clock
        self.consumers: list[ConsumerSession] = []
        self._log_reader = reader = LogReader(
            log, limits, clock, self.schedule, lambda: host.cursor.floor, self._notify_held_up
        )
        self.reader = FilteredLog(reader, host, self.schedule)
        self.epoch_gate = EpochGate(log, reader)
        self.in_flight = InFlightEntries(self._on_capacity)
        self.waiting = Waiting()
        self._cache = EntryCache(
            log, limits, clock, self.waiting, self._on_entries_read, self._on_entry_trimmed
        )
        self.traffic = TrafficCounter(clock.monotonic_s())
        self.outcomes = OutcomeHandler(
            host, self.in_flight, self.waiting, self._cache, clock, self.schedule
        )
        self.throttle = DispatchThrottle(shared_rates, host.policies, clock, self._run_turn)
        self.sender = Sender(
            host=host,
            reader=self.reader,
            in_flight=self.in_flight,
            waiting=self.waiting,
            cache=self._cache,
            limits=limits,
            traffic=self.traffic,
            throttle=self.throttle,
            clock=clock,
            tracked=tracked,
        )
        self._partly_sent = PartlySentEntries(self.sender, host, clock, self.schedule)
        self.paused = True
        self.restarts = 0
        """Number of calls to `restart`."""
        self.progress = Waiters()
        """Woken by each turn, by durable acknowledgements, by a leaving consumer and by `close`."""
        self.is_closed = False
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self.mode = mode
        self._configure(mode)

    def _configure(self, mode: Mode) -> None:
        self.mode = self.sender.mode = mode
        self.sender.picker = picker_for(
            mode, self._limits.failover_drain_s, self.outcomes.take_back_late, self.schedule
        )
        self.order: Order | None = None
        if mode.ordered:
            self.order = KeyOrder(
                sticky=mode.sticky,
                hold=mode.hold,
                fifo=mode.fifo,
                ranges=RangeSlots(lambda consumer: consumer.hash_ranges) if mode.ranged else None,
                allows_out_of_order=lambda consumer: consumer.allows_out_of_order,
            )
        self.outcomes.order = self.order
        self.reader.close()
        priorities = None
        if mode.prioritized:
            parts = self._log_reader, self._log, self._limits, self._clock
            priorities = PriorityReader(*parts, self.schedule)
        self.waiting.priorities_at = self._log.priorities.at if mode.prioritized else None
        self.reader.source = priorities or self._log_reader
        self._plain = PlainTurn(self.sender, self.outcomes, priorities)
        self._ordered = (
            None
            if self.order is None
            else OrderedTurn(self.sender, self.outcomes, self.order, self._wake_in)
        )

    def change_mode(self, mode: Mode) -> None:
        """Switch to another mode. No consumer may be attached. Call `restart` afterwards."""
        self.outcomes.clear()
        self._configure(mode)

    def read_from(self, log: ReadableLog) -> None:
        """Switch to or from compacted reads. Call `restart` afterwards."""
        self._log_reader.log = self._cache.log = log

    async def skip_erased(self) -> None:
        """Keep the messages that compaction has erased from being sent out of a cache or queue."""
        self.reader.source.read_again()
        self._cache.close()
        self._partly_sent.stop_reading()
        self._on_entries_read()  # a cancelled read must start again
        entries = [piece.entry for queue in self.sender.queues() for piece in queue]
        entries += filter(None, [self.reader.filtered])
        for entry in dict.fromkeys(entries):
            (current,) = await self._log.compacted_blocks.without_erased([entry])
            if current.removed and not self.is_closed:
                self.sender.skip_removed(current)

    # --- status

    @property
    def has_untracked(self) -> bool:
        """Whether the dispatcher has stopped tracking some unacknowledged messages to save memory.

        These messages are not lost. If their consumer leaves, dispatch restarts from the
        subscription's first unacknowledged message.
        """
        return self.sender.has_untracked

    @property
    def waiting_entries(self) -> int:
        """Number of entries that wait for their first delivery or for redelivery."""
        return len(self.waiting)

    @property
    def problem(self) -> str | None:
        """The error that currently makes reads of the log fail, or None."""
        return self.reader.problem or self._cache.problem or self._partly_sent.problem

    @property
    def is_reading(self) -> bool:
        """Whether the next delivery may be waiting for a read of the log."""
        return (
            self.reader.source.is_reading or self._cache.is_reading or self._partly_sent.is_reading
        )

    @property
    def switching(self) -> bool:
        """Whether a failover is waiting for the active consumer's outstanding acknowledgements."""
        return self.sender.picker.switching

    @property
    def throttled_by(self) -> Limit | None:
        """The rate limit that currently delays delivery, or None."""
        limit = self.throttle.held_by
        return limit if limit and self.consumers and not self.delivered_everything else None

    def is_active(self, consumer: ConsumerSession) -> bool:
        """Return whether the consumer is active rather than on standby."""
        return self.sender.picker.is_active(consumer)

    @property
    def delivered_everything(self) -> bool:
        """Whether no stored message awaits delivery or redelivery."""
        return (
            not self.waiting
            and not self.sender.redeliveries
            and not self.sender.unsent
            and self.reader.at_end
            and not self.sender.unrouted
        )

    # --- consumers

    def join(self, consumer: ConsumerSession) -> None:
        self.consumers.append(consumer)
        self.sender.picker.join(consumer)
        if self.order is not None:
            self.order.join(consumer)
        self.paused = False

    def leave(self, consumer: ConsumerSession, *, lost: bool = False) -> None:
        """Remove a consumer, and redeliver its messages.

        If `lost` is true, only the messages that were suspected of a crash before count as failed.
        """
        self.suspend(consumer)
        outcomes = self.outcomes
        self.remove_absent(consumer, outcomes.take_back_lost if lost else outcomes.take_all_back)

    def suspend(self, consumer: ConsumerSession) -> None:
        """Stop delivering to a disconnected consumer.

        The consumer's unacknowledged messages stay assigned to it until `remove_absent` or
        `reconnect` is called.
        """
        self.consumers.remove(consumer)
        consumer.permits = 0
        self.progress.wake()
        if self.order is not None:
            self.order.leave(consumer)
        if not self.mode.waits_for_absent:
            self.sender.leave(consumer)
        if not self.consumers:
            self.paused = True
            self.epoch_gate.close()
        self.schedule()

    def remove_absent(
        self, consumer: ConsumerSession, take_back: Callable[[ConsumerSession], None]
    ) -> None:
        """Remove a disconnected consumer that did not reconnect in time.

        `take_back` is called to queue its unacknowledged messages for redelivery.
        """
        take_back(consumer)
        self.sender.leave(consumer)
        self.schedule()

    def reconnect(
        self, consumer: ConsumerSession, successor: ConsumerSession, in_progress: Mapping[Key, int]
    ) -> None:
        """Replace a suspended consumer with its new session, `successor`.

        The new session keeps the messages in `in_progress`. The consumer's other unacknowledged
        messages are redelivered.
        """
        self.consumers.append(successor)
        if self.order is not None:
            self.order.join(successor)
        self.outcomes.transfer(consumer, successor, in_progress)
        self.sender.leave(consumer, successor)
        self.paused = False
        self.schedule()

    def offer(self, consumer: ConsumerSession) -> None:
        """Schedule dispatch, because this consumer may be able to take more messages."""
        self.sender.picker.offer(consumer)
        self.schedule()

    def offer_all(self) -> None:
        """Schedule dispatch to all consumers. Call this after a delivery limit has changed."""
        for consumer in self.consumers:
            self.sender.picker.offer(consumer)
        self.schedule()

    def announce_end(self) -> None:
        """Tell the consumers of a terminated topic if no more messages can reach them."""
        if not self.delivered_everything:
            return
        if self.mode.sharing and self._host.backlog_messages:
            return  # unacknowledged messages may still be redelivered to any consumer
        for consumer in self.consumers:
            if not consumer.end_notified and self.is_active(consumer):
                consumer.end_notified = True
                consumer.notify(ConsumerEvent.END_OF_TOPIC)

    def _on_capacity(self, consumer: ConsumerSession) -> None:
        self.sender.picker.offer(consumer)

    # --- turns

    def schedule(self) -> None:
        """Schedule a dispatch turn, unless one is already scheduled."""
        if not self._scheduled and self.consumers and not self.paused:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._run_turn)

    def restart(self, after: Position) -> None:
        """Forget all in-flight and waiting messages, and continue after this position."""
        self._clear()
        self.restarts += 1
        self.reader.seek(after)
        for consumer in self.consumers:
            self.sender.picker.offer(consumer)

    def close(self) -> None:
        self.paused = True
        self.is_closed = True
        self.progress.wake()
        self.throttle.close()
        self.epoch_gate.close()
        self.reader.close()
        self.outcomes.close()
        self._clear()
        self.sender.picker.close()

    def _clear(self) -> None:
        self.outcomes.clear()
        self._cache.close()
        self._partly_sent.clear()
        self.sender.has_untracked = False
        if self._ordered is not None:
            self._ordered.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _run_turn(self) -> None:
        self._scheduled = False
        self.progress.wake()  # the waiting tasks run after this turn
        if self.paused:
            return
        if not self._host.may_dispatch() or (self.throttle.queues and not self.throttle.admits()):
            self._host.turn_ended()
            return
        self.reader.begin_turn()
        self._host.expiry.begin_turn()
        self.outcomes.release_due()
        self.sender.begin_turn(TURN_BYTES, len(self.consumers))
        if self._partly_sent.is_evicted:
            self._partly_sent.read_again()
        elif self._ordered is None:
            self._plain.run()
        else:
            self._ordered.run(self._clock.monotonic_s())
        self.sender.end_turn()
        self._partly_sent.turn_ended()
        if self.sender.budget <= 0:
            self.schedule()
        else:
            self._host.turn_ended()

    def _notify_held_up(self, reason: str) -> None:
        for consumer in self.consumers:
            consumer.notify(HeldUp(reason))

    def _wake_in(self, seconds: float) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.schedule()

    def _on_entries_read(self) -> None:
        self.outcomes.forward_exhausted()
        self.schedule()

    def _on_entry_trimmed(self, key: Key) -> None:
        span = self.outcomes.span_of(key)
        self.outcomes.drop_trimmed(key)
        if span is not None and isinstance(self._cache.log, CompactedLog):
            self._host.acknowledge_removed(span[0], sum(span))


__all__ = ["DispatchHost", "Dispatcher", "InFlightEntry", "Key", "Part"]
