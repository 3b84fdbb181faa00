"""A share group's member at one partition: a consumer of a shared subscription, and its locks.

The dispatcher sends it messages only while a fetch waits. A message that a fetch returns is locked
to the member, until the member settles it or the lock ends.
"""

import asyncio
import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final, NamedTuple

from broker.api.requests import Delivery, MessagePosition, Notification, Repositioned
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.log.stored_entry import StoredEntry, parse_stored
from broker.topic.pulling.pull_session import FULL_BACKLOG_BYTES, READING_S
from broker.topic.pulling.pull_trim import delivered_mask, delivered_position, isolate_last_attempt
from broker.topic.state.cursor import full_mask
from broker.topic.state.skip_history import Cause
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from ledger.position import Position
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock
from tenants.policies import TopicPolicies

LOCK_ENDED: Final = "not acknowledged before its lock ended"


class NotLocked(InvalidArgument):
    """A member has settled a record for which it holds no lock."""


class RecordOutcome(Enum):
    """What a member does with a locked record. The value is the reason of a dead letter."""

    ACCEPT = "accepted"
    RELEASE = "released by a member of the share group"
    REJECT = "rejected by a member of the share group"
    RENEW = "renewed"


class Settled(NamedTuple):
    """The outcome of the offsets from `first` to `last`."""

    first: int
    last: int
    outcome: RecordOutcome


class LockRules(NamedTuple):
    """How long a group's locks last, and how often it gets a record."""

    lock_s: float
    max_deliveries: int


@dataclass(slots=True, eq=False)
class Lock:
    """Locked messages of one entry. Bit i of `mask` selects the offset `first + i`."""

    ledger_id: int
    entry_id: int
    first: int
    mask: int
    deliveries: int
    """How often the messages were delivered, including this time."""
    ends_s: float

    @property
    def position(self) -> MessagePosition:
        return MessagePosition(self.ledger_id, self.entry_id, batch_mask=self.mask)


class Acquired(NamedTuple):
    """An entry, and the locks that a fetch has taken on some or all of its messages."""

    entry: StoredEntry
    locks: list[Lock]


class _PartialEntry(StoredEntry):
    """An entry of which a member may see only the messages in `mask`."""

    __slots__ = ("picked", "removed")

    def __init__(self, entry: StoredEntry, picked: int, mask: int) -> None:
        count = picked.bit_length() or entry.count
        place = entry.ledger_id, entry.entry_id, entry.first_ordinal
        super().__init__(*place, count, entry.append_time_ms, entry.body)
        self.picked = picked
        self.removed = full_mask(count) & ~mask


class Demand:
    """What one fetch asks of all its partitions together."""

    def __init__(self, max_records: int, min_bytes: int, max_bytes: int, *, is_exact: bool) -> None:
        self.records_left = max_records
        self.is_exact = is_exact
        """Whether a batch is split at `max_records`. Otherwise the last one may exceed it."""
        self.bytes_left = max_bytes
        self._missing_bytes = min(min_bytes, max_bytes)
        self._consumers: Sequence[ShareConsumer] = ()
        self.met = asyncio.Event()

    async def wait(self, consumers: Sequence[ShareConsumer], wait_s: float) -> None:
        """Let the consumers collect messages until the demand is met, or for `wait_s`."""
        self._consumers = consumers
        if any(one.session.expects_messages for one in consumers):
            wait_s = max(wait_s, READING_S)
        try:
            for one in consumers:
                one.skip_deleted()
                one.demand = self
                one.session.whole_entries = not self.is_exact
                one.session.add_permits(self.records_left)
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self.met.wait()
        finally:
            for one in consumers:
                one.demand, one.session.permits = None, 0

    def take(self, records: int, size_bytes: int) -> None:
        """Subtract what one partition has delivered from the demand on all partitions."""
        self.records_left -= records
        self.bytes_left -= size_bytes
        self._missing_bytes -= size_bytes
        for one in self._consumers:
            one.session.permits = max(self.records_left, 0)
        if self.records_left <= 0 or self._missing_bytes <= 0:
            self.met.set()


class ShareConsumer:
    """One member at one partition. Open a session with its callbacks, and then call `attached`."""

    session: ConsumerSession
    _topic: Topic
    _subscription: Subscription

    def __init__(self, rules: LockRules, max_positions: int, clock: Clock) -> None:
        self.rules = rules
        self._max_positions = max_positions
        self._clock = clock
        self.demand: Demand | None = None
        self.error: MagnetarError | None = None
        """Why the broker has ended the consumer, if it has."""
        self._collected: list[Delivery] = []
        self._locks: list[Lock] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = math.inf

    # --- called by the subscription

    def attached(self, session: ConsumerSession, topic: Topic) -> None:
        """Start using the opened session. Raises `error` if the broker has already ended it."""
        if self.error is not None:
            raise self.error
        self.session, self._topic = session, topic
        self._subscription = topic.state.subscriptions[session.subscription_name]

    def deliver(self, deliveries: list[Delivery]) -> None:
        self._collected += deliveries
        if self.demand is not None:
            records = sum(delivered_mask(one).bit_count() for one in deliveries)
            self.demand.take(records, sum(len(one.entry) for one in deliveries))

    def backlog_bytes(self) -> int:
        """Return 0 while a fetch has room, and otherwise a size that stops the dispatcher."""
        has_room = self.demand is not None and self.session.outgoing_bytes < self.demand.bytes_left
        return 0 if has_room else FULL_BACKLOG_BYTES

    def notify(self, event: Notification) -> None:
        """Forget all messages after a seek, which has taken them back."""
        if isinstance(event, Repositioned):
            self._forget()

    def ended(self, error: MagnetarError) -> None:
        self.error = error
        self._forget()
        if self.demand is not None:
            self.demand.met.set()

    def _forget(self) -> None:
        self._collected, self._locks = [], []
        self._set_timer()

    # --- fetching

    @property
    def policies(self) -> TopicPolicies:
        return self._topic.policies

    @property
    def has_locks(self) -> bool:
        return bool(self._locks)

    def skip_deleted(self) -> None:
        """Skip the records before the start offset, which Kafka's clients must not get."""
        if self._subscription.cursor.floor < (start := self._topic.log.offsets.start):
            self._subscription.drop_below(start)

    def acquire(self) -> list[Acquired]:
        """Lock what the last `Demand.wait` has collected, and return it in the order of offsets."""
        collected, self._collected = self._collected, []
        collected.sort(key=lambda one: (one.ledger_id, one.entry_id))
        limit, ends_s = self.rules.max_deliveries, self._clock.monotonic_s() + self.rules.lock_s
        exhausted = [one for one in collected if one.redelivery_count >= limit]
        self._release([_lock_of(one, _entry_of(one), 0.0) for one in exhausted], "")
        kept, later = isolate_last_attempt(
            [one for one in collected if one.redelivery_count < limit], limit
        )
        parts: dict[tuple[int, int], list[Delivery]] = {}
        for one in kept:
            same = parts.setdefault((one.ledger_id, one.entry_id), [])
            # A client takes a record that is out of order for a gap, so an entry is one batch.
            if same and (one.picked or same[0].picked):
                later.append(delivered_position(one))
            else:
                same.append(one)
        self.session.give_back(later)
        acquired = [self._acquired(same, ends_s) for same in parts.values()]
        self._locks += (lock for one in acquired for lock in one.locks)
        if acquired and ends_s < self._timer_due_s:
            self._set_timer()
        return acquired

    def _acquired(self, deliveries: Sequence[Delivery], ends_s: float) -> Acquired:
        entry = _entry_of(deliveries[0])
        locks = [_lock_of(one, entry, ends_s) for one in deliveries]
        picked = int.from_bytes(deliveries[0].picked, "little")
        if picked or self.session.has_erased:  # the whole batch could show an erased message (C6)
            entry = _PartialEntry(entry, picked, sum(one.mask for one in locks))
        return Acquired(entry, locks)

    def postpone(self, acquired: Acquired) -> None:
        """Unlock an entry that cannot be sent, and offer it again later without counting that."""
        positions, delay_ms = [one.position for one in acquired.locks], self.rules.lock_s * 1000
        self._locks = [one for one in self._locks if one not in acquired.locks]
        self.session.negative(positions, round(delay_ms), counted=False)

    # --- settling

    async def settle(self, ranges: Sequence[Settled]) -> None:
        """Apply the outcomes of ascending ranges, and return once they are durable.

        Raises NotLocked, and then changes nothing, unless each record is locked to this member or
        precedes the group's start offset.
        """
        if self.error is not None:
            raise self.error
        floor, lasts = self._subscription.cursor.floor, [one.last for one in ranges]
        hits = [(lock, *hit) for lock in self._locks for hit in _hits(lock, ranges, lasts)]
        locked = sum((mask >> max(floor - lock.first, 0)).bit_count() for lock, mask, _ in hits)
        if locked != sum(max(one.last + 1 - max(one.first, floor), 0) for one in ranges):
            raise NotLocked(
                "the member holds no lock for a record; its lock may have ended, and then the"
                " record is delivered again"
            )
        parts: dict[RecordOutcome, list[Lock]] = {one: [] for one in RecordOutcome}
        ends_s = self._clock.monotonic_s() + self.rules.lock_s
        for lock, mask, outcome in hits:
            lock.mask &= ~mask
            parts[outcome].append(replace(lock, mask=mask, ends_s=ends_s))
        self._locks = [one for one in self._locks if one.mask] + parts[RecordOutcome.RENEW]
        self._set_timer()
        self._release(parts[RecordOutcome.RELEASE], RecordOutcome.RELEASE.value)
        rejected = self._dead_letter(parts[RecordOutcome.REJECT], RecordOutcome.REJECT.value)
        writes = self._acknowledge([*parts[RecordOutcome.ACCEPT], *rejected])
        await asyncio.wait(writes)
        if (error := next(filter(None, (one.result() for one in writes)), None)) is not None:
            raise error

    def _release(self, locks: Sequence[Lock], reason: str) -> None:
        """Count a failed delivery. The records without deliveries left are not offered again."""
        limit = self.rules.max_deliveries
        self.session.negative([x.position for x in locks if x.deliveries < limit], reason=reason)
        if dropped := self._dead_letter([x for x in locks if x.deliveries >= limit], reason):
            self._subscription.dead_lettering.exhausted_messages += sum(
                one.mask.bit_count() for one in dropped
            )
            self._acknowledge(dropped)

    def _dead_letter(self, locks: Sequence[Lock], reason: str) -> Sequence[Lock]:
        """Dead-letter the records if the subscription has such a policy. Return the locks left."""
        if not self.session.max_deliveries:
            for lock in locks:
                self._subscription.passing_mask(lock.first, lock.mask, Cause.REJECTED)
            return locks
        self.session.negative([one.position for one in locks], reason=reason, is_final=True)
        return ()

    def _acknowledge(self, locks: Sequence[Lock]) -> list[asyncio.Future[MagnetarError | None]]:
        """Acknowledge records, and return the futures of the writes.

        They complete only after the subscription's earlier changes, even if `locks` is empty.
        """
        positions, writes = [one.position for one in locks], []
        for at in range(0, len(positions) or 1, self._max_positions):
            writes.append(write := asyncio.get_running_loop().create_future())
            some = positions[at : at + self._max_positions]
            self.session.acknowledge(some, None, write.set_result)
        return writes

    # --- ending locks

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due_s = min((one.ends_s for one in self._locks), default=math.inf)
        if self._locks:
            wait_s = max(self._timer_due_s - self._clock.monotonic_s(), 0.001)
            self._timer = asyncio.get_running_loop().call_later(wait_s, self._expire)

    def _expire(self) -> None:
        now_s = self._clock.monotonic_s()
        ended = [one for one in self._locks if one.ends_s <= now_s]
        self._locks = [one for one in self._locks if one.ends_s > now_s]
        self._release(ended, LOCK_ENDED)
        self._set_timer()

    def close(self) -> None:
        """Release the locked records, and leave the subscription."""
        if self.error is None:
            self._release(self._locks, LOCK_ENDED)
            self._forget()
            self.session.close(counted=False)


def _entry_of(delivery: Delivery) -> StoredEntry:
    position = Position(LedgerId(delivery.ledger_id), EntryId(delivery.entry_id))
    return parse_stored(position, delivery.entry)


def _lock_of(delivery: Delivery, entry: StoredEntry, ends_s: float) -> Lock:
    place = entry.ledger_id, entry.entry_id, entry.first_ordinal
    return Lock(*place, delivered_mask(delivery), delivery.redelivery_count + 1, ends_s)


def _hits(
    lock: Lock, ranges: Sequence[Settled], lasts: Sequence[int]
) -> Iterable[tuple[int, RecordOutcome]]:
    """Return the bitmap of a lock's messages for each outcome that the ranges give them."""
    masks: dict[RecordOutcome, int] = {}
    count = lock.mask.bit_length()
    for at in range(bisect_left(lasts, lock.first), len(ranges)):
        first, last, outcome = ranges[at]
        if (start := max(first - lock.first, 0)) >= count:
            break
        mask = (full_mask(min(last + 1 - lock.first, count)) >> start << start) & lock.mask
        masks[outcome] = masks.get(outcome, 0) | mask
    return [(mask, outcome) for outcome, mask in masks.items() if mask]
