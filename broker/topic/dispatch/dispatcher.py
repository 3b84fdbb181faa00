"""Sends a subscription's messages to its consumers, and tracks them until they are acknowledged.

Within a priority, redeliveries go first, in log order, then new messages. The `Mode` decides how
consumers share them. Dispatch runs in *passes*: it sends up to `PASS_BYTES`, and then yields to the
event loop. A consumer at the end of the log *follows* it without passes.
"""

import asyncio
from collections.abc import Mapping, Sequence

from broker.api.hash_ranges import HashRanges
from broker.api.requests import ConsumerEvent, EntryKey, MessagePosition
from broker.selector import AnyFilter, MessageFilter
from broker.settings import BrokerLimits
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.entry_cache import EntryCache
from broker.topic.dispatch.expiry import Expiry
from broker.topic.dispatch.failure import Failure
from broker.topic.dispatch.following import Following
from broker.topic.dispatch.host import DispatchHost
from broker.topic.dispatch.mode import Mode
from broker.topic.dispatch.ordered_pass import OrderedPass
from broker.topic.dispatch.outcomes import OutcomeHandler
from broker.topic.dispatch.outstanding import Outstanding
from broker.topic.dispatch.partly_sent import PartlySentEntries
from broker.topic.dispatch.picker import picker_for
from broker.topic.dispatch.plain_pass import PlainPass
from broker.topic.dispatch.sender import Sender
from broker.topic.dispatch.throttle import DispatchThrottle
from broker.topic.dispatch.view import DispatchView
from broker.topic.log.compacted_log import CompactedLog, ReadableLog
from broker.topic.log.filtered_log import FilteredLog
from broker.topic.log.log_reader import LogReader
from broker.topic.log.priority_reader import PriorityReader
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.rates.rate_queue import RateQueue
from broker.topic.state.redelivery import FailureHistory
from ledger.position import Position
from magnetar.concurrency.waiters import Waiters
from magnetar.runtime.clock import Clock
from serverlib.runtime.cycles import free_when_unused


class Dispatcher[C: Consumer]:
    """Delivers one subscription's messages to its consumers. Only it changes its parts.

    `view` answers the questions about them. A reader, whose host has no name, never acknowledges,
    so its messages are not tracked.
    """

    def __init__(
        self,
        *,
        host: DispatchHost,
        log: TopicLog,
        reader: LogReader,
        expiry: Expiry,
        mode: Mode,
        shared_rates: tuple[RateQueue, ...],
        limits: BrokerLimits,
        clock: Clock,
    ) -> None:
        self._host = host
        self._log = log
        self._limits = limits
        self._clock = clock
        self._log_reader = reader
        self._reader = FilteredLog(reader, host, self.schedule)
        self._outstanding = Outstanding(
            mode, on_capacity=self.unpark, on_released=self._on_released
        )
        self._in_flight = self._outstanding.in_flight
        self._waiting = self._outstanding.waiting
        self._cache = EntryCache(
            log, limits, clock, self._waiting, self._on_entries_read, self._on_entry_trimmed
        )
        self._outcomes = OutcomeHandler(host, self._outstanding, self._cache, clock, self.schedule)
        self._throttle = DispatchThrottle(shared_rates, host.policies, clock, self.dispatch)
        self._sender = Sender(
            host=host,
            reader=self._reader,
            outstanding=self._outstanding,
            outcomes=self._outcomes,
            cache=self._cache,
            expiry=expiry,
            throttle=self._throttle,
            limits=limits,
            clock=clock,
            tracked=bool(host.name),
        )
        self._partly_sent = PartlySentEntries(self._sender, clock, self.schedule)
        self.following = Following(self._sender)
        self.consumers: list[C] = []
        self.traffic = self._sender.traffic
        self.view = DispatchView(self._sender, self._partly_sent, self.consumers)
        self.is_paused = True
        self.is_closed = False
        self.restarts = 0
        """Number of calls to `restart`."""
        self.activity = Waiters()
        """Woken by each pass, by durable acknowledgements, by a leaving consumer and by `close`."""
        self._scheduled: asyncio.Handle | None = None
        self._is_running = False
        self._needs_pass_anyway = True
        """Whether more capacity needs a pass even if everything is delivered."""
        self._timer: asyncio.TimerHandle | None = None
        self.change_mode(mode)

    # --- position and mode

    def change_mode(self, mode: Mode) -> None:
        """Switch to another mode. No consumer may be attached. Call `restart` afterwards."""
        self.mode = mode
        self._outstanding.change_mode(mode, self._log.priorities.at)
        self._sender.picker = self._picker = picker_for(
            mode, self._limits.failover_drain_s, self._outcomes.take_back_late, self.schedule
        )
        self._reader.close()
        priorities = None
        if mode.prioritized:
            parts = self._log_reader, self._log, self._limits, self._clock
            priorities = PriorityReader(*parts, self.schedule)
        self._reader.source = priorities or self._log_reader
        self._pass: PlainPass | OrderedPass
        if (order := self._outstanding.order) is None:
            self._pass = PlainPass(self._sender, priorities)
        else:
            self._pass = OrderedPass(self._sender, order, self._clock, self._wake_in)

    def read_from(self, log: ReadableLog) -> None:
        """Switch to or from compacted reads. Call `restart` afterwards."""
        self._log_reader.log = self._cache.log = log

    @property
    def filter(self) -> MessageFilter | AnyFilter | HashRanges | None:
        """Dispatch acknowledges the new messages that this filter rejects."""
        return self._reader.filter

    @filter.setter
    def filter(self, wanted: MessageFilter | AnyFilter | HashRanges | None) -> None:
        self._reader.choose(wanted, kept=wanted)

    def read_by(self, wanted: MessageFilter | None, *, kept: MessageFilter | None) -> None:
        """Set `filter`, but leave unacknowledged what it rejects and `kept` matches."""
        self._reader.choose(wanted, kept=kept)

    @property
    def has_kept(self) -> bool:
        """Whether dispatch has passed over such messages, which only a `restart` finds again."""
        return self._reader.has_kept

    def follow_policies(self) -> None:
        """Apply the subscription's new rates and limits."""
        self._throttle.follow(self._host.policies)
        self.offer_all()

    def follow_max_deliveries(self) -> None:
        """Apply a lower limit to the messages that wait for their redelivery."""
        self._outcomes.exhaust_waiting()

    def restart(self, after: Position) -> None:
        """Forget all outstanding messages, and continue after this position."""
        self._clear()
        self.activity.wake()
        self.restarts += 1
        self._reader.seek(after)
        for consumer in self.consumers:
            self._picker.offer(consumer)

    def pause(self) -> None:
        self.following.consumer = None
        self.is_paused = True

    def pause_for_seek(self) -> None:
        """Pause, and forget what even `restart` keeps: dead letters and what clients may have."""
        self.pause()
        self._log_reader.start_small()
        self._outcomes.forget_dead_lettering()
        self._sender.expiry.reset()
        self._outstanding.assume_sent_below(0)

    def resume(self) -> None:
        """End a pause, unless there is no consumer."""
        self.is_paused = not self.consumers
        self.schedule()

    def close(self) -> None:
        self.is_paused = True
        self.is_closed = True
        self.activity.wake()
        self._throttle.close()
        self._reader.close()
        self._outcomes.close()
        self._clear()
        self._picker.close()
        free_when_unused(self, self._sender)

    def _clear(self) -> None:
        self.following.consumer = None
        self._needs_pass_anyway = True
        self._outstanding.clear()
        self._outcomes.stop_timer()
        self._cache.close()
        self._partly_sent.clear()
        if isinstance(self._pass, OrderedPass):
            self._pass.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def skip_erased(self) -> None:
        """Keep the messages that compaction has erased from being sent out of a cache or queue."""
        self._reader.source.read_again()
        self._cache.close()
        self._partly_sent.stop_reading()
        self._on_entries_read()  # a cancelled read must start again
        entries = [piece.entry for queue in self._outstanding.queues for piece in queue]
        entries += filter(None, [self._reader.filtered])
        for entry in dict.fromkeys(entries):
            (current,) = await self._log.compacted_blocks.without_erased([entry])
            if current.removed and not self.is_closed:
                self._sender.skip_removed(current)

    # --- passes

    def schedule(self) -> None:
        """Schedule a pass for the next turn, unless one is already scheduled."""
        self.following.consumer = None
        if self._scheduled is None and self.consumers and not self.is_paused:
            self._scheduled = asyncio.get_running_loop().call_soon(self._run_scheduled)

    def offer(self, consumer: C, *, at_once: bool = False) -> None:
        """Continue to deliver, if necessary, because this consumer may be able to take more."""
        self._picker.offer(consumer)
        if self._can_proceed():
            (self.dispatch if at_once else self.schedule)()

    def unpark(self, consumer: Consumer) -> None:
        """Let the next pass consider a consumer again that could not take messages."""
        self._picker.offer(consumer)

    def offer_all(self) -> None:
        """Schedule a pass for all consumers. Call this after a delivery limit has changed."""
        for consumer in self.consumers:
            self._picker.offer(consumer)
        self.schedule()

    def capacity_freed(self) -> None:
        """Continue to deliver, if necessary, because messages were acknowledged."""
        if self._can_proceed():
            self.schedule()
        else:
            self.activity.wake()

    def _can_proceed(self) -> bool:
        if self._needs_pass_anyway or self._outstanding.has_undelivered:
            return True
        # The topic is about to offer the entries that a follower lacks.
        return self.following.consumer is None and not self._reader.at_end

    def _run_scheduled(self) -> None:
        self._scheduled = None
        self.dispatch()

    def dispatch(self) -> None:
        """Run a pass now. The caller must not be in the middle of changing the subscription."""
        if self._is_running:
            self.schedule()
            return
        if not self.is_paused:
            self._host.apply_collected()
        if self._scheduled is not None:
            self._scheduled.cancel()
            self._scheduled = None
        self.following.consumer = None
        self.activity.wake()  # the waiting tasks run after this pass
        self._needs_pass_anyway = True
        if self.is_paused:
            return
        if not self._host.may_dispatch() or (self._throttle.queues and not self._throttle.admits()):
            self._host.pass_ended()
            return
        sender = self._sender
        self._is_running = True
        try:
            if self._waiting.entries:
                self._outcomes.release_due()
            sender.begin_pass()
            if self._partly_sent.is_evicted:
                self._partly_sent.read_again()
            else:
                self._pass.run()
            sender.end_pass()
        finally:
            self._is_running = False
        self._partly_sent.pass_ended()
        if sender.budget <= 0:
            self.schedule()
        else:
            self._needs_pass_anyway = self._host.pass_ended() or self._picker.switching
            if not (self._scheduled or self.is_paused or self._can_proceed()):
                self.following.begin(len(self.consumers))

    def _wake_in(self, seconds: float) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.schedule()

    def _on_released(self, key: EntryKey) -> None:
        self._cache.drop(key)

    def _on_entries_read(self) -> None:
        self._outcomes.forward_exhausted()
        self.schedule()

    def _on_entry_trimmed(self, key: EntryKey) -> None:
        span = self._outstanding.span_of(key)
        self._outstanding.withdraw(key, -1)
        if span is not None and isinstance(self._cache.log, CompactedLog):
            self._host.acknowledge_removed(span[0], sum(span))

    # --- consumers

    def join(self, consumer: C) -> None:
        self._add(consumer)
        if consumer.stands_by:
            consumer.notify(ConsumerEvent.STANDS_BY)
        else:
            self._picker.join(consumer)

    def stand_by(self, consumer: C) -> None:
        """Send a consumer nothing until `serve`, and ask it to return what it has prefetched."""
        if not consumer.stands_by:
            consumer.stands_by = True
            self._outstanding.leave(consumer)
            self._picker.leave(consumer)
            consumer.notify(ConsumerEvent.STANDS_BY)
            self.schedule()

    def serve(self, consumer: C) -> None:
        """Deliver to a consumer again, if it stands by."""
        if consumer.stands_by:
            consumer.stands_by = False
            self._outstanding.join(consumer)
            self._picker.join(consumer)
            self.schedule()

    def _add(self, consumer: C) -> None:
        self.following.consumer = None
        self.consumers.append(consumer)
        self._sender.count_consumer(consumer, 1)
        if not consumer.stands_by:
            self._outstanding.join(consumer)
        self._needs_pass_anyway = True
        self.is_paused = False
        self._announce_peers()

    def _announce_peers(self) -> None:
        is_alone = len(self.consumers) == 1
        for consumer in self.consumers[:2]:
            if consumer.follows_peers and consumer.is_alone is not is_alone:
                consumer.is_alone = is_alone
                consumer.notify(ConsumerEvent.IS_ALONE if is_alone else ConsumerEvent.HAS_PEERS)

    def leave(self, consumer: C, *, lost: bool = False) -> None:
        """Remove a consumer, and redeliver its messages.

        If `lost` is true, only the messages that were suspected of a crash before count as failed.
        """
        if self.is_closed:
            self.consumers.remove(consumer)
            return
        self.suspend(consumer)
        self.remove_absent(consumer, lost=lost)

    def suspend(self, consumer: C) -> None:
        """Stop delivering to a disconnected consumer.

        Its messages stay in flight until `remove_absent` or `reconnect` is called.
        """
        self.consumers.remove(consumer)
        self._sender.count_consumer(consumer, -1)
        consumer.permits = 0
        self.activity.wake()
        self._outstanding.leave(consumer)
        if not self.mode.waits_for_absent:
            self._forget(consumer)
        if not self.consumers:
            self.pause()
        self._announce_peers()
        self.schedule()

    def remove_absent(self, consumer: C, *, lost: bool = True) -> None:
        """Remove a suspended consumer, and redeliver its messages as `leave` does."""
        if lost:
            self._outcomes.take_back_lost(consumer)
        else:
            self._outcomes.take_all_back(consumer)
        self.activity.wake()  # no pass follows if no consumer is left
        self._forget(consumer)
        self.schedule()

    def _forget(self, consumer: C) -> None:
        self._picker.leave(consumer)
        self._sender.capacity.forget(consumer)

    def reconnect(self, consumer: C, successor: C, in_progress: Mapping[EntryKey, int]) -> None:
        """Replace a suspended consumer with its new session, `successor`.

        The new session keeps the messages in `in_progress`. The others are redelivered.
        """
        if consumer.stands_by or successor.stands_by:
            self._picker.leave(consumer)
            self.join(successor)
            self._outcomes.transfer(consumer, successor, in_progress)
        else:
            self._add(successor)
            self._outcomes.transfer(consumer, successor, in_progress)
            self._picker.replace(consumer, successor)
        self._sender.capacity.forget(consumer)
        self.schedule()

    def serve_last(self, consumer: C) -> None:
        """Move a consumer to the end of the round-robin order."""
        self._picker.served(consumer)

    def announce_end(self) -> None:
        """Tell the consumers of a terminated topic if no more messages can reach them."""
        if not self.view.delivered_everything:
            return
        if self.mode.sharing and self._host.backlog.messages:
            return  # unacknowledged messages may still be redelivered to any consumer
        for consumer in self.consumers:
            if not consumer.end_notified and self._picker.is_active(consumer):
                consumer.end_notified = True
                consumer.notify(ConsumerEvent.END_OF_TOPIC)

    # --- acknowledged messages

    def acknowledge_in_runs(self, positions: Sequence[MessagePosition]) -> list[MessagePosition]:
        """Acknowledge the messages in the runs in flight, and return the other positions."""
        progress = self._host.progress
        selection, others = self._in_flight.select(positions)
        for run, mask in selection:
            progress.acknowledge(run.first_ordinal, mask)
            if progress.counts.has_any:
                progress.forget_failures(run.spans(mask))
            self._outstanding.settle_run(run, mask)
        return others

    def settle(self, key: EntryKey, mask: int) -> None:
        """Stop tracking these messages of an entry, because they were acknowledged."""
        self._outstanding.settle(key, mask)

    def settle_below(self, floor: int) -> None:
        self._outstanding.settle_below(floor)

    def settle_range(self, first: int, end: int) -> None:
        """Stop tracking the waiting messages in `range(first, end)`, but not those in flight."""
        self._outstanding.settle_range(first, end)

    def settle_acknowledged(self) -> None:
        """Stop tracking all that the cursor has acknowledged. This scans all its entries."""
        self._outstanding.settle_acknowledged(self._host.progress.cursor)

    # --- returned messages

    def take_back(self, consumer: C, key: EntryKey, mask: int, failure: Failure) -> None:
        """Queue those of these messages that a consumer has, for redelivery or dead-lettering."""
        self._outcomes.take_back(consumer, key, mask, failure)
        self.activity.wake()  # no pass follows if they wait for a delay

    def take_back_unused(self, consumer: C, in_progress: Mapping[EntryKey, int]) -> None:
        """Queue a consumer's messages except `in_progress`, without counting a failure."""
        self._outcomes.take_back_unused(consumer, in_progress)
        self.activity.wake()

    def take_back_untracked(
        self, entry: StoredEntry, mask: int, before: FailureHistory, failure: Failure
    ) -> None:
        """Like `take_back`, for messages that are no longer tracked as in flight."""
        self._outcomes.take_back_untracked(entry, mask, before, failure)

    def release_pending(self, key: EntryKey, mask: int) -> None:
        """Redeliver messages that an aborted transaction had acknowledged."""
        self._outcomes.release_pending(key, mask)

    def put_back_redeliveries(self) -> None:
        """Let the queued redeliveries wait again, so that earlier messages that return go first."""
        self._outstanding.put_back_redeliveries(self._host.progress.cursor)

    def dead_letter(self, entry: StoredEntry, mask: int, history: FailureHistory) -> None:
        self._outcomes.dead_letter(entry, mask, history.count, history.reason)

    def assume_sent_below(self, ordinal: int) -> None:
        """Set `view.sent_end`, because clients dropped their messages, or had another broker."""
        self._outstanding.assume_sent_below(ordinal)
