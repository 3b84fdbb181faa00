"""Sends messages to consumers, within their permits and the subscription's limits."""

from __future__ import annotations

from collections import deque
from collections.abc import MutableSequence, Sequence
from typing import NamedTuple, Protocol

from broker.api.requests import Delivery
from broker.settings import BrokerLimits
from broker.topic.dispatch.chunk_router import ChunkRouter
from broker.topic.dispatch.chunk_tracker import ChunkTracker
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.entry_cache import EntryCache
from broker.topic.dispatch.expiry import Expiry
from broker.topic.dispatch.in_flight import InFlightEntries, Key
from broker.topic.dispatch.masks import in_order
from broker.topic.dispatch.mode import Mode
from broker.topic.dispatch.outcomes import OutcomeHandler
from broker.topic.dispatch.picker import ConsumerPicker
from broker.topic.dispatch.shares import Pace, divide
from broker.topic.dispatch.subscription_stats import Block
from broker.topic.dispatch.throttle import DispatchThrottle
from broker.topic.dispatch.waiting import Wait, Waiting
from broker.topic.log.chunk_positions import chunk_in
from broker.topic.log.cut_entry import (
    OpenedEntry,
    converted,
    cut_entry,
    cutting_cost_bytes,
    cutting_pays,
    whole_entry,
)
from broker.topic.log.filtered_log import ENTRY_COST_BYTES, FilteredLog
from broker.topic.log.priority_reader import PrioritizedEntry, priorities_of
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.meters import Meters
from broker.topic.state.cursor import Cursor, lowest_bits
from broker.topic.state.redelivery import History, RedeliveryCounts
from broker.topic.traffic import TrafficCounter
from magnetar.entry import Formats
from magnetar.runtime.clock import Clock
from tenants.policies import TopicPolicies

NO_BOUND = 1 << 62
QUEUE_ENTRIES_FACTOR = 5
"""A queue may have this many times `in_flight_entries`: its messages often have an entry each."""


class Piece(NamedTuple):
    """Messages of one entry that any consumer may get.

    `fresh` is true if they come straight from the log, and false if they waited for redelivery.
    """

    entry: StoredEntry
    mask: int
    redelivered: int
    reason: str
    keys: Sequence[str | None] | None
    fresh: bool

    @property
    def key(self) -> Key:
        return (self.entry.ledger_id, self.entry.entry_id)

    @property
    def ordinal(self) -> int:
        """The offset of the first message."""
        return self.entry.first_ordinal + (self.mask & -self.mask).bit_length() - 1


EXPIRED_COST_BYTES = 1_000
"""The bytes charged to a dispatch turn's budget for skipping an entry's expired messages."""


class SenderHost(Protocol):
    """The members of `Subscription` that `Sender` uses."""

    cursor: Cursor
    epoch: int
    counts: RedeliveryCounts
    expiry: Expiry
    meters: Meters
    durable: bool
    is_reader: bool

    @property
    def reads_compacted(self) -> bool: ...

    @property
    def is_queue(self) -> bool: ...

    @property
    def backlog_messages(self) -> int: ...

    @property
    def policies(self) -> TopicPolicies: ...

    @property
    def max_deliveries(self) -> int:
        """Number of deliveries before a message is dead-lettered, or 0 for no limit."""

    def acknowledge_skipped(self, entry: StoredEntry, mask: int) -> None:
        """Acknowledge messages without delivering them."""


class Sender:
    """Sends messages to consumers on behalf of `PlainTurn` and `OrderedTurn`.

    If `tracked` is false, sent messages are not recorded as in flight.
    """

    def __init__(
        self,
        host: SenderHost,
        reader: FilteredLog,
        in_flight: InFlightEntries,
        waiting: Waiting,
        cache: EntryCache,
        limits: BrokerLimits,
        traffic: TrafficCounter,
        throttle: DispatchThrottle,
        clock: Clock,
        *,
        tracked: bool,
    ) -> None:
        self.host = host
        self.reader = reader
        self.in_flight = in_flight
        self.waiting = waiting
        self.cache = cache
        self.limits = limits
        self.tracked = tracked
        self.traffic = traffic
        self.last_delivered_ms = 0
        self.throttle = throttle
        self._clock = clock
        self.mode: Mode
        self.picker: ConsumerPicker
        self.redeliveries: deque[Piece] = deque()
        """Redeliveries to send next."""
        self.unsent: deque[Piece] = deque()
        """Messages read from the log but not yet sent."""
        self.unrouted: list[Piece] = []
        """With key ordering, the rest of an entry that a limit has kept from being routed."""
        self.has_untracked = False
        self.has_sent = False
        """Whether the last turn has sent a message."""
        self.is_queue = False
        """Whether consumers take turns message by message, and redeliveries keep their order."""
        self._pace = Pace()
        self._consumers = 0
        self.step = NO_BOUND
        """How many messages a consumer gets before it is the next one's turn."""
        self.step_entries = NO_BOUND
        """How many entries these messages may be in."""
        self.budget = 0
        self._served: dict[int, ConsumerSession] = {}
        self.last_capacity = 0
        """The capacity, in messages, that the last call of `has_capacity` computed."""
        self.opened = OpenedEntry()
        self._chunks = ChunkRouter()
        self.chunk_tracker = ChunkTracker()
        self.reading = False
        """Whether dispatch is waiting for the next entry to be read from storage."""
        self._consumer_bound = NO_BOUND
        self._subscription_bound = NO_BOUND
        self._found_at_bound: dict[ConsumerSession, None] = {}
        """Consumers that were skipped for having too many unacknowledged messages.

        Some of these consumers may have fallen below the limit since then.
        """

    def queues(self) -> tuple[MutableSequence[Piece], ...]:
        """Return all queues that keep entries from one turn to the next."""
        return self.redeliveries, self.unsent, self.unrouted

    # --- turns

    def begin_turn(self, budget: int, consumers: int) -> None:
        """Start a dispatch turn that may send `budget` bytes to this number of consumers.

        Splitting batches and skipping entries are also charged to the budget.
        """
        policies = self.host.policies
        self._consumer_bound = _bound(policies.max_unacked_messages_per_consumer)
        self._subscription_bound = _bound(policies.max_unacked_messages_per_subscription)
        if self.host.is_reader or (self.host.reads_compacted and not self.host.durable):
            # Pulsar's readers acknowledge a batch only at the next one's first message, if any.
            self._consumer_bound = self._subscription_bound = NO_BOUND
        self.is_queue, self._consumers = self.host.is_queue, consumers
        if consumers < 2 or not self.mode.sharing:
            self.step = self.step_entries = NO_BOUND
        elif self.is_queue:
            self.step = self.step_entries = 1
        else:
            now_s, sent = self._clock.monotonic_s(), self.in_flight
            undelivered = (
                self.host.backlog_messages - sent.messages - self.waiting.messages[Wait.TIME]
            )
            self.step = self._pace.step(now_s, sent.acknowledged, undelivered, consumers)
            self.step_entries = self._pace.step_entries
        self.budget = budget
        self.reading = False

    def end_turn(self) -> None:
        """End a dispatch turn by flushing its deliveries to the consumers."""
        self.opened.forget()
        served, self._served = self._served, {}
        self.has_sent = bool(served)
        for consumer in served.values():
            consumer.flush()
            if consumer.parked:  # the flush may have freed capacity
                self.picker.offer(consumer)

    def leave(self, consumer: ConsumerSession, successor: ConsumerSession | None = None) -> None:
        """Remove a consumer that has no messages in flight.

        If `successor` is given, that session takes the consumer's place.
        """
        if successor is None:
            self.picker.leave(consumer)
        else:
            self.picker.replace(consumer, successor)
        self._found_at_bound.pop(consumer, None)

    # --- limits

    def has_capacity(self, consumer: ConsumerSession) -> bool:
        """Return whether the consumer may get at least one message now."""
        self.last_capacity = capacity = self.capacity(consumer)
        return capacity > 0

    def capacity(self, consumer: ConsumerSession) -> int:
        """Return how many messages the consumer may get now."""
        if consumer.permits <= 0 or not self.is_writable(consumer):
            return 0
        capacity = self._consumer_bound - consumer.unacknowledged
        if capacity <= 0:
            self._found_at_bound[consumer] = None
            return 0
        if consumer.whole_entries:
            return NO_BOUND
        if self.mode.sharing or consumer.exact:
            return min(capacity, consumer.permits)
        return capacity

    def is_writable(self, consumer: ConsumerSession) -> bool:
        """Return whether the consumer's connection accepts more bytes."""
        backlog_bytes = consumer.outgoing_bytes + consumer.backlog_bytes()
        return backlog_bytes < self.limits.consumer_backlog_bytes

    def consumer_capacity(self, consumer: ConsumerSession) -> int:
        """Return how many more unacknowledged messages the consumer may have."""
        return self._consumer_bound - consumer.unacknowledged

    def at_consumer_bound(self, consumer: ConsumerSession) -> bool:
        """Return whether the consumer has reached its limit of unacknowledged messages."""
        return consumer.unacknowledged >= self._consumer_bound

    def consumer_bound_met(self) -> bool:
        """Return whether any skipped consumer is still at its limit of unacknowledged messages."""
        found = self._found_at_bound
        while found:
            consumer = next(reversed(found))
            if self.at_consumer_bound(consumer):
                return True
            del found[consumer]
        return False

    def bounds_met(self) -> list[Block]:
        """Return the subscription-wide limits that block new messages now."""
        met = []
        if self.fresh_capacity() <= 0:
            met.append(Block.FLIGHT_BOUND if self._at_flight_bound() else Block.SUBSCRIPTION_BOUND)
        if self.at_look_ahead_bound():
            met.append(Block.LOOK_AHEAD_BOUND)
        return met

    def fresh_capacity(self) -> int:
        """Return how many never-delivered messages the subscription's limits allow now."""
        if not self.tracked:
            return NO_BOUND
        if self._at_flight_bound():
            return 0
        capacity = self._subscription_bound - self.in_flight.messages
        return capacity - self.waiting.delivered if self.waiting.entries else capacity

    def _at_flight_bound(self) -> bool:
        """Return whether the limit on in-flight and waiting entries is reached."""
        entries = len(self.in_flight.entries) + len(self.waiting.entries)
        limit = self.limits.in_flight_entries * (QUEUE_ENTRIES_FACTOR if self.is_queue else 1)
        return entries >= limit and not self._may_untrack

    @property
    def free_entries(self) -> int:
        """How many more entries can be in flight before a limit applies to them."""
        entries = len(self.in_flight.entries) + len(self.waiting.entries)
        return self.limits.in_flight_entries - entries

    def at_look_ahead_bound(self) -> bool:
        """Return whether `look_ahead_messages` messages are queued behind blocked keys."""
        return self.waiting.messages[Wait.KEY] >= self.limits.look_ahead_messages

    @property
    def _may_untrack(self) -> bool:
        """Whether the dispatcher may stop tracking its oldest in-flight entries to save memory.

        No message is lost: when the consumer leaves, dispatch restarts from the first
        unacknowledged message.
        """
        return (
            self._consumer_bound == NO_BOUND and self.mode.single_consumer and not self.mode.ordered
        )

    # --- messages

    def deliverable(self, entry: StoredEntry, mask: int) -> int:
        """Return a bitmap of the messages in `mask` that are neither acknowledged nor expired."""
        if entry.removed:
            self.skip_removed(entry)
            mask &= entry.present
        mask &= ~self.host.cursor.mask(entry.first_ordinal, entry.count)
        if not mask:
            self.budget -= ENTRY_COST_BYTES
            return 0
        self.chunk_tracker.read_until_ms = entry.append_time_ms
        if entry.count == 1 and entry.is_extended and self._is_repeated_chunk(entry):
            self.host.acknowledge_skipped(entry, mask)
            self.budget -= EXPIRED_COST_BYTES
            return 0
        live = self.host.expiry.live(entry, mask)
        if live != mask:
            self.budget -= EXPIRED_COST_BYTES
        return live

    def skip_removed(self, entry: StoredEntry) -> None:
        """Acknowledge an entry's removed messages, except those that a consumer still has.

        Those keep their keys in order, and a transaction may acknowledge them.
        """
        mask = entry.removed
        if (sent := self.in_flight.get((entry.ledger_id, entry.entry_id))) is not None:
            for part in sent.parts:
                mask &= ~part.mask
        self.host.acknowledge_skipped(entry, mask)

    def _is_repeated_chunk(self, entry: StoredEntry) -> bool:
        def is_acknowledged(ordinal: int) -> bool:
            return bool(self.host.cursor.mask(ordinal, 1))

        return self.chunk_tracker.is_repeat(entry, None if self.host.is_reader else is_acknowledged)

    def next_queue(self) -> deque[Piece] | None:
        """Return the queue whose first item is to be sent next.

        Return None if there is nothing to send, or if the next entry is still being read. If the
        subscription delivers in log order, the queue with the lowest offset is chosen, because
        cumulative acknowledgement relies on that order.
        """
        if self.mode.prioritized:
            return self._next_by_priority()
        pieces = self.redeliveries or self.unsent or None
        entry = self.waiting.first_in_turn() if self.waiting.entries else None
        keeps_order = self.mode.in_order or self.is_queue
        if pieces is not None and keeps_order:
            if self.unsent and self.unsent[0].ordinal < pieces[0].ordinal:
                pieces = self.unsent
            if entry is not None and entry.turn_ordinal > pieces[0].ordinal:
                return pieces
        if entry is None:
            return pieces
        if self.redeliveries and not (
            keeps_order or _is_later_chunk(self.redeliveries[0], entry.key)
        ):
            return pieces
        body = self.cache.get(entry.key)
        if body is None:
            self.reading = True
            return None
        found = [
            Piece(body, part.mask, part.redelivered, part.reason, entry.keys, False)
            for part in self.waiting.take_turn(entry)
        ]
        while self.redeliveries and self.redeliveries[0].key == entry.key:
            found.append(self.redeliveries.popleft())
        self.redeliveries.extendleft(reversed(self.in_message_order(found)))
        self.cache.drop(entry.key)
        return self.redeliveries

    def _next_by_priority(self) -> deque[Piece] | None:
        """Each piece has one priority, and both queues have their highest priority first."""
        while True:
            queues = filter(None, (self.redeliveries, self.unsent))
            pieces = max(queues, key=lambda one: one[0].entry.priority, default=None)
            if (entry := self.waiting.first_in_turn()) is None:
                return pieces
            priority = self.waiting.turn_priority
            if pieces and self._goes_first(pieces[0], priority, entry.key):
                return pieces
            if (body := self.cache.get(entry.key)) is None:
                self.reading = True
                return None
            if priorities_of(body):
                body = PrioritizedEntry(body, priority)
            found = [
                Piece(body, part.mask, part.redelivered, part.reason, entry.keys, False)
                for part in self.waiting.take_turn(entry, ~body.unselected if priority else -1)
            ]
            queued = self.redeliveries
            while queued and (queued[0].key, queued[0].entry.priority) == (entry.key, priority):
                found.append(queued.popleft())
            queued.extendleft(reversed(self.in_message_order(found)))
            if entry.key not in self.waiting:
                self.cache.drop(entry.key)

    def _goes_first(self, piece: Piece, priority: int, key: Key) -> bool:
        """Return whether a piece is sent before the waiting messages of this priority and entry."""
        if piece.entry.priority != priority:
            return piece.entry.priority > priority
        if piece.fresh or _is_later_chunk(piece, key):
            return False
        return piece.key < key or not self.is_queue

    def put_back_redeliveries(self) -> None:
        """Let the queued redeliveries wait again, so that earlier messages that return go first."""
        while self.redeliveries:
            piece = self.redeliveries.pop()
            first, count = piece.entry.first_ordinal, piece.entry.count
            if mask := piece.mask & ~self.host.cursor.mask(first, count):
                entry = self.waiting.entry(piece.key, first, count, piece.keys)
                self.waiting.add(entry, mask, piece.redelivered, piece.reason, Wait.TURN)

    def in_message_order(self, pieces: list[Piece]) -> list[Piece]:
        """Sort one entry's pieces by message offset, splitting pieces that interleave.

        If the subscription's type does not require ordered delivery, return the pieces unchanged.
        """
        if len(pieces) < 2 or not (self.mode.in_order or self.is_queue):
            return pieces
        runs = in_order([piece.mask for piece in pieces])
        return [pieces[place]._replace(mask=run) for place, run in runs]

    def may_be_chunk(self, entry: StoredEntry) -> bool:
        """Return whether the entry must be sent by `serve`, which keeps chunks together."""
        return entry.count == 1 and self.mode.sharing and entry.is_extended

    def chunk_consumer(self, entry: StoredEntry, picked: ConsumerSession) -> ConsumerSession | None:
        """Return the consumer that has the earlier chunks, or None if the entry has to wait."""
        return self._chunks.consumer_for(entry, picked, self.is_writable)

    def serve(self, pieces: deque[Piece], outcomes: OutcomeHandler) -> bool:
        """Send messages from `pieces[0]` to the next consumers.

        Return False if no consumer has capacity, or if a limit of the subscription is reached.
        """
        consumer = self.picker.first(self.has_capacity)
        if consumer is None:
            return False
        piece, limit = pieces[0], NO_BOUND
        if piece.fresh:
            # A new message must not block the redeliveries behind it.
            minimum = 1 if self.redeliveries or self.waiting.first_in_turn() is not None else 0
            if (limit := max(self.fresh_capacity(), minimum)) <= 0:
                return False
        entry = piece.entry
        mask = self.deliverable(entry, piece.mask)
        if self.host.counts.pending:
            history = History(piece.redelivered, reason=piece.reason)
            mask = outcomes.hold_pending(entry, mask, piece.keys, history)
        if mask and self.may_be_chunk(entry):
            consumer = self.chunk_consumer(entry, consumer)
            if consumer is None:
                return False
        if mask and (
            rest := self.share(
                consumer,
                entry,
                mask,
                limit,
                redelivered=piece.redelivered,
                reason=piece.reason,
                keys=piece.keys,
            )
        ):
            pieces[0] = piece._replace(mask=rest)
        else:
            pieces.popleft()
        return True

    def share(
        self,
        first: ConsumerSession,
        entry: StoredEntry,
        mask: int,
        limit: int,
        redelivered: int,
        reason: str,
        keys: Sequence[str | None] | None,
    ) -> int:
        """Send up to `limit` of these messages, and return a bitmap of the others.

        `first` is the consumer that the picker has just returned. Each consumer gets one delivery.
        """
        limit = NO_BOUND if first.whole_entries else self.throttle.affordable(entry, limit)
        if min(mask.bit_count(), limit) <= self.step or not first.takes_shares:
            now = mask if first.whole_entries else lowest_bits(mask, min(limit, self.last_capacity))
            self.send(first, entry, now, redelivered, reason, keys)
            self.picker.served(first)
            return mask ^ now
        shares = divide(
            self.picker, self.capacity, mask, limit, self.step, interleaved=self.is_queue
        )
        for consumer, part in shares.items():
            if not consumer.closed:  # sending to another one may have ended its connection
                self.send(consumer, entry, part, redelivered, reason, keys)
                mask ^= part
        return mask

    def send(
        self,
        consumer: ConsumerSession,
        entry: StoredEntry,
        mask: int,
        redelivered: int,
        reason: str,
        keys: Sequence[str | None] | None,
    ) -> None:
        """Send these messages to the consumer, and update permits, tracking and metrics."""
        messages = mask.bit_count()
        if self.tracked:
            self.in_flight.add(entry, mask, keys, consumer, redelivered, reason)
            if len(self.in_flight.entries) > self.limits.in_flight_entries and self._may_untrack:
                self.in_flight.forget_oldest()
                self.has_untracked = True
        if messages == entry.count:
            body, skip, picked = entry.body, b"", b""
        elif self._should_cut(consumer, entry, mask):
            body, skip, picked = cut_entry(entry, mask, self.opened)
            self.budget -= cutting_cost_bytes(entry, messages)
        else:
            body, skip, picked = whole_entry(entry, mask)
        if consumer.entry_formats != Formats.ALL and (
            older := converted(body, consumer.entry_formats)
        ):
            body = older
            self.budget -= cutting_cost_bytes(entry, entry.count)
        size_bytes = len(body)
        self.budget -= size_bytes + ENTRY_COST_BYTES
        self.count_sent(consumer, messages, size_bytes, first_sent=() if redelivered else (entry,))
        if self.throttle.queues and not self.throttle.spend(messages, size_bytes):
            self.budget = 0
        delivery = Delivery(
            entry.ledger_id, entry.entry_id, body, skip, redelivered, self.host.epoch, picked
        )
        suspects = self.host.counts.suspects
        if (
            suspects
            and consumer.reports_begun
            and (found := suspects.of(entry.first_ordinal) & mask)
        ):
            delivery = delivery._replace(
                suspects=found.to_bytes((found.bit_length() + 7) // 8, "little"),
                last_chance=0 < self.host.max_deliveries <= redelivered + 1,
            )
        consumer.offer((delivery,), size_bytes)

    def count_sent(
        self,
        consumer: ConsumerSession,
        messages: int,
        size_bytes: int,
        *,
        first_sent: Sequence[StoredEntry],
    ) -> None:
        """Update permits and metrics. `first_sent` has the entries that are no redeliveries."""
        consumer.permits -= messages
        consumer.delivered_messages += messages
        self._served[consumer.consumer_id] = consumer
        self.traffic.count(messages, size_bytes)
        meters = self.host.meters
        meters.outgoing.count(messages, size_bytes)
        if self.tracked:
            now_ms = self.last_delivered_ms = self._clock.wall_ms()
            if first_sent:
                meters.end_to_end_seconds.observe_all(
                    [
                        (now_ms - time_ms) / 1000 if (time_ms := one.append_time_ms) < now_ms else 0
                        for one in first_sent
                    ]
                )

    def _should_cut(self, consumer: ConsumerSession, entry: StoredEntry, mask: int) -> bool:
        """Return whether to send only the messages in `mask` rather than the whole entry."""
        if entry.is_compacted or (consumer.cuts_erased and mask == entry.present):
            return True
        return not consumer.whole_entries and (
            self.reader.filter is not None
            or bool(entry.removed)
            or consumer.exact
            or bool(self.throttle.queues)
            or (self.mode.sharing and cutting_pays(entry, mask, self._consumers))
        )


def _bound(policy: int) -> int:
    return policy if policy > 0 else NO_BOUND


def _is_later_chunk(piece: Piece, key: Key) -> bool:
    """Return whether a piece must follow an entry. Clients discard a chunk that comes too early."""
    return key < piece.key and chunk_in(piece.entry) is not None
