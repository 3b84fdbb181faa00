"""Handles the outcome of delivered messages: acknowledgement, redelivery or dead-lettering."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.dead_letter_port import DeadLetters
from broker.topic.dispatch.entry_cache import EntryCache
from broker.topic.dispatch.in_flight import InFlightEntries, Key
from broker.topic.dispatch.key_order import KeyOrder
from broker.topic.dispatch.waiting import Wait, Waiting, WaitingEntry, WaitingPart
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import Cursor, full_mask
from broker.topic.state.redelivery import History, RedeliveryCounts, first_bytes
from magnetar.dead_letter import ABORTED_REASON, MAX_REASON_BYTES
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

EARLY_S = 0.001
"""How many seconds early a redelivery delay may end, to allow for rounding in timers."""
PENDING_S = 86_400.0
"""The redelivery delay of a message that an open transaction acknowledges. An abort ends it."""

Order = KeyOrder[ConsumerSession, WaitingEntry]


@dataclass(frozen=True, slots=True)
class Failure:
    """Describes why messages were not acknowledged, and how to redeliver them.

    If `counted` is true, the messages' redelivery count is incremented. If `holds` is true and the
    option `hold_failed_keys` is on, each message blocks later messages with the same key. If
    `suspect` is true, one of the messages may have crashed its consumer (see
    `broker.topic.state.suspects`). If `is_final` is true, the count is raised to `max_deliveries`.
    """

    counted: bool = True
    delay_s: float = 0.0
    reason: str = ""
    holds: bool = True
    suspect: bool = False
    is_final: bool = False


LEFT = Failure(holds=False)
"""The outcome for messages whose consumer left. They count as failed, but block no others."""
LOST = Failure(counted=False, holds=False, suspect=True)
"""The outcome for messages whose consumer lost its connection.

Any of these messages may have crashed the consumer. They do not count as failed, because the
application may never have seen them.
"""
UNUSED = Failure(counted=False, holds=False)
"""The outcome for messages that were only prefetched. They do not count as failed."""
ABORTED = Failure(reason=ABORTED_REASON)


@dataclass(slots=True)
class _Source:
    """The entry to which returned messages belong, and whether they were tracked as in flight."""

    key: Key
    first_ordinal: int
    count: int
    message_keys: Sequence[str | None] | None
    was_in_flight: bool

    @classmethod
    def untracked(cls, entry: StoredEntry, message_keys: Sequence[str | None] | None) -> _Source:
        key = (entry.ledger_id, entry.entry_id)
        return cls(key, entry.first_ordinal, entry.count, message_keys, was_in_flight=False)


class OutcomeHost(Protocol):
    """The members of `Subscription` that `OutcomeHandler` uses."""

    name: str
    epoch: int
    counts: RedeliveryCounts

    @property
    def max_deliveries(self) -> int: ...

    @property
    def dead_letters(self) -> DeadLetters: ...

    def acknowledge_skipped(self, entry: StoredEntry, mask: int) -> None: ...


class OutcomeHandler:
    """Tracks what happens to delivered messages: acknowledgement, redelivery or dead-lettering.

    `wake` is called when messages become ready for redelivery.
    """

    def __init__(
        self,
        host: OutcomeHost,
        in_flight: InFlightEntries,
        waiting: Waiting,
        cache: EntryCache,
        clock: Clock,
        wake: Callable[[], None],
    ) -> None:
        self._host = host
        self._in_flight = in_flight
        self._waiting = waiting
        self._cache = cache
        self._clock = clock
        self._wake = wake
        self.order: Order | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = 0.0
        self._exhausted: deque[Key] = deque()
        self._dead_lettering: dict[Key, int] = {}
        """For each entry, a bitmap of the messages that are being dead-lettered.

        The bitmaps survive `Dispatcher.restart`, which does not stop the dead-lettering.
        """
        self._closed = False

    # --- redelivery

    def take_back(self, consumer: ConsumerSession, key: Key, mask: int, failure: Failure) -> bool:
        """Queue a consumer's in-flight messages for redelivery or dead-lettering.

        Return False if the entry is not in flight.
        """
        sent = self._in_flight.get(key)
        if sent is None:
            return False
        if key in consumer.begun:
            consumer.begun[key] &= ~mask
        # An early chunk cannot be acknowledged without the later chunks.
        if sent.is_partial or consumer.allows_out_of_order:
            failure = replace(failure, holds=False)
        source = _Source(key, sent.first_ordinal, sent.count, sent.keys, was_in_flight=True)
        for hit, redelivered, reason in self._in_flight.take(key, consumer, mask):
            self._requeue(source, hit, redelivered, reason, failure)
        return True

    def take_all_back(self, consumer: ConsumerSession) -> None:
        """Queue all messages of a departed consumer for redelivery.

        The messages' redelivery count is incremented, unless the consumer was removed because its
        credentials or permissions became invalid.
        """
        for key in list(consumer.held):
            self.take_back(consumer, key, -1, UNUSED if consumer.lost_access else LEFT)

    def take_back_late(self, consumer: ConsumerSession) -> None:
        """Queue the active consumer's unacknowledged messages for redelivery.

        This is called when a failover has waited too long for that consumer to acknowledge its
        messages.
        """
        if consumer.reports_begun:
            self.take_back_lost(consumer)
        else:
            self.take_all_back(consumer)

    def take_back_lost(self, consumer: ConsumerSession) -> None:
        """Queue the messages of a disconnected or unresponsive consumer for redelivery.

        Any of these messages may have crashed the consumer, so they are marked as suspects. A
        message's redelivery count is incremented only if it was a suspect before, and the
        application had started to process it.
        """
        if consumer.lost_access:
            self.take_all_back(consumer)
            return
        suspects = self._host.counts.suspects
        for key in list(consumer.held):
            # A client of 0.1 does not report which messages it has started to process.
            begun = consumer.begun.get(key, 0) if consumer.reports_begun else -1
            if begun and (known := suspects.of(self._in_flight.entries[key].first_ordinal) & begun):
                self.take_back(consumer, key, known, LEFT)
            self.take_back(consumer, key, -1, LOST)

    def take_back_unused(self, consumer: ConsumerSession, in_progress: Mapping[Key, int]) -> None:
        """Queue for redelivery the messages that a consumer has only prefetched.

        Every message that is not in `in_progress` counts as prefetched. No redelivery count is
        incremented.
        """
        for key in list(consumer.held):
            self.take_back(consumer, key, ~in_progress.get(key, 0), UNUSED)

    def transfer(
        self, source: ConsumerSession, target: ConsumerSession, in_progress: Mapping[Key, int]
    ) -> None:
        """Transfer the messages in `in_progress` to a reconnected consumer's new session.

        The old session's other messages are redelivered.
        """
        for key in list(source.held):
            self._in_flight.transfer(key, in_progress.get(key, 0), source, target)
            self.take_back(source, key, -1, UNUSED)

    def take_back_untracked(
        self, entry: StoredEntry, mask: int, before: History, failure: Failure
    ) -> None:
        """Queue delivered messages for redelivery, although they are not recorded as in flight.

        Such messages exist because the dispatcher may drop its in-flight records to save memory.
        """
        source = _Source.untracked(entry, message_keys=None)
        self._requeue(source, mask, before.count, before.reason, failure)

    def defer_if_needed(
        self, entry: StoredEntry, mask: int, keys: Sequence[str | None] | None, history: History
    ) -> bool:
        """Postpone failed messages if their delay has not ended or they must be dead-lettered.

        Return True if the messages were postponed, and False if they can be delivered now.
        """
        delay_s = history.left_s(self._clock.wall_ms()) if history.due_ms else 0.0
        is_pending = mask & self._host.counts.pending_in(entry.first_ordinal)
        if not (delay_s or is_pending or 0 < self._host.max_deliveries <= history.count):
            return False
        self._wait(_Source.untracked(entry, keys), mask, history, delay_s)
        return True

    def _requeue(
        self, source: _Source, mask: int, redelivered: int, reason: str, failure: Failure
    ) -> None:
        """Add a failure to the history of these messages, and let them wait."""
        reason = first_bytes(failure.reason, MAX_REASON_BYTES) or reason
        holds = failure.holds and (failure.counted or failure.delay_s > 0)
        if failure.is_final:
            redelivered = max(redelivered, self._host.max_deliveries - 1)
        if failure.suspect:
            self._host.counts.suspects.add(source.first_ordinal, mask)
        delay_ms = round(failure.delay_s * 1000)
        due_ms = self._clock.wall_ms() + delay_ms if delay_ms else 0
        history = History(redelivered + failure.counted, due_ms, delay_ms, reason, holds)
        if failure.counted or failure.delay_s > 0:
            self._host.counts.set(source.first_ordinal, mask, history)
        self._wait(source, mask, history, failure.delay_s)

    def _wait(self, source: _Source, mask: int, history: History, delay_s: float) -> None:
        """Let messages wait for a transaction, for dead-lettering, for a delay or for a turn."""
        first = source.first_ordinal
        keys = source.message_keys
        pending = mask & self._host.counts.pending_in(first)
        if pending and pending != mask:
            for part in sorted((pending, mask ^ pending), key=lambda bits: bits & -bits):
                self._wait(source, part, history, delay_s)
            return
        due_s = 0.0
        holds = history.holds
        if pending:
            wait = Wait.TIME
            due_s = self._clock.monotonic_s() + PENDING_S
            holds = True
        elif 0 < self._host.max_deliveries <= history.count:
            wait = Wait.DEAD_LETTER
        elif delay_s > 0:
            wait = Wait.TIME
            due_s = self._clock.monotonic_s() + delay_s
        else:
            wait = Wait.TURN
        entry = self._waiting.entry(source.key, first, source.count, keys)
        keyed = keyed_of(keys, mask) if self.order is not None and keys is not None else 0
        if keyed:
            self._waiting.add(
                entry, keyed, history.count, history.reason, wait, due_s, ordered=True
            )
        if mask & ~keyed:
            self._waiting.add(entry, mask & ~keyed, history.count, history.reason, wait, due_s)
        if keyed and self.order is not None and keys is not None:
            put_back = self.order.returned if source.was_in_flight else self.order.kept
            put_back(
                first,
                keys,
                keyed,
                entry,
                failed=holds or wait is Wait.DEAD_LETTER,
                now=wait is Wait.TURN,
            )
        if wait is Wait.DEAD_LETTER:
            self._exhausted.append(source.key)
            asyncio.get_running_loop().call_soon(self.forward_exhausted)
        elif wait is Wait.TIME:
            self._arm()

    def hold_pending(
        self, entry: StoredEntry, mask: int, keys: Sequence[str | None] | None, history: History
    ) -> int:
        """Postpone those that became pending while they were queued, and return the others."""
        if pending := mask & self._host.counts.pending_in(entry.first_ordinal):
            self.withdraw((entry.ledger_id, entry.entry_id), pending)
            self.defer_if_needed(entry, pending, keys, history)
        return mask ^ pending

    def release_pending(self, key: Key, mask: int) -> None:
        """Redeliver messages that an aborted transaction had acknowledged."""
        self._waiting.end_delay(key, mask)
        if (sent := self._in_flight.get(key)) is not None:
            for consumer in [part.consumer for part in sent.parts if part.mask & mask]:
                self.take_back(consumer, key, mask, ABORTED)
        self.release_due()
        self._wake()

    # --- delays

    def release_due(self) -> None:
        """Make the messages whose delay has ended ready for redelivery."""
        now_s = self._clock.monotonic_s() + EARLY_S
        for entry, mask, ordered in self._waiting.due(now_s):
            if ordered and self.order is not None and entry.keys is not None:
                self.order.set_aside(entry.first_ordinal, entry.keys, mask, entry, fresh=False)

    def _arm(self) -> None:
        due_s = self._waiting.next_due_s()
        if self._timer is not None:
            if due_s is not None and self._timer_due_s <= due_s:
                return
            self._timer.cancel()
            self._timer = None
        if due_s is not None and not self._closed:
            self._timer_due_s = due_s
            self._timer = asyncio.get_running_loop().call_later(
                max(due_s - self._clock.monotonic_s(), 0.0), self._on_timer
            )

    def _on_timer(self) -> None:
        self._timer = None
        self.release_due()
        self._arm()
        self._wake()

    # --- dead-lettering

    def forward_exhausted(self) -> None:
        """Dead-letter the waiting messages that reached `max_deliveries`."""
        while self._exhausted and not self._closed:
            key = self._exhausted[0]
            entry = self._waiting.get(key)
            exhausted = (
                []
                if entry is None
                else [
                    part
                    for part in entry.parts
                    if part.wait is Wait.DEAD_LETTER and not part.dead_lettering
                ]
            )
            if exhausted:
                body = self._cache.get(key)
                if body is None:
                    return  # called again when the entry has been read
                for part in exhausted:
                    part.dead_lettering = True
                    self.dead_letter(body, part.mask, part.redelivered, part.reason)
            self._exhausted.popleft()

    def dead_letter(self, entry: StoredEntry, mask: int, redelivered: int, reason: str) -> None:
        """Dead-letter these messages, except erased ones and those that are being dead-lettered."""
        key, epoch = (entry.ledger_id, entry.entry_id), self._host.epoch
        mask &= ~self._dead_lettering.get(key, 0)
        if mask & entry.removed:
            self._host.acknowledge_skipped(entry, mask & entry.removed)
            self._wake()  # their keys are no longer blocked
            mask &= entry.present
        if not mask:
            return
        self._dead_lettering[key] = self._dead_lettering.get(key, 0) | mask

        def forwarded(error: MagnetarError | None) -> None:
            if epoch == self._host.epoch:
                self._dead_lettering[key] &= ~mask
                if not self._dead_lettering[key]:
                    del self._dead_lettering[key]

        self._host.dead_letters.forward(
            self._host.name,
            entry,
            mask,
            redelivered,
            reason or f"delivered {redelivered} time{'s' * (redelivered != 1)}, never acknowledged",
            forwarded,
        )

    def forget_dead_lettering(self) -> None:
        """Forget which messages were being dead-lettered. Call this after a seek."""
        self._dead_lettering.clear()

    # --- settling

    def span_of(self, key: Key) -> tuple[int, int] | None:
        """Return the offset of an entry's first message, and the entry's number of messages.

        Return None if none of the entry's messages is in flight or waiting.
        """
        known = self._in_flight.entries.get(key) or self._waiting.entries.get(key)
        return None if known is None else (known.first_ordinal, known.count)

    def tracked_mask(self, key: Key) -> int:
        """Return a bitmap of an entry's messages that are in flight or waiting."""
        known = 0
        for holder in (self._in_flight.entries.get(key), self._waiting.entries.get(key)):
            for part in holder.parts if holder is not None else ():
                known |= part.mask
        return known

    def settle(self, key: Key, mask: int) -> None:
        """Stop tracking these messages, because they were acknowledged."""
        if self.order is None:
            self._in_flight.settle(key, mask)
        elif (sent := self._in_flight.get(key)) is not None:
            hit = self._in_flight.settle(key, mask)
            if hit and sent.keys is not None:
                self.order.settled(sent.first_ordinal, sent.keys, hit)
        if self._waiting.entries:
            self._withdraw(self._waiting.settle(key, mask))

    def settle_below(self, floor: int) -> None:
        """Stop tracking the messages before the offset `floor`. They are all acknowledged."""
        for sent, hit in self._in_flight.settle_below(floor):
            if self.order is not None and sent.keys is not None:
                self.order.settled(sent.first_ordinal, sent.keys, hit)
        if self._waiting.entries:
            self._withdraw(self._waiting.settle_below(floor))

    def settle_range(self, first: int, end: int) -> None:
        """Stop tracking the waiting messages with offsets in `range(first, end)`.

        Messages in flight are not affected.
        """
        if self._waiting.entries:
            self._withdraw(self._waiting.settle_range(first, end))

    def settle_acknowledged(self, cursor: Cursor) -> None:
        """Stop tracking all messages that the cursor has acknowledged. This scans all entries."""
        for key in [*self._in_flight.entries, *self._waiting.entries]:
            if (span := self.span_of(key)) and (mask := cursor.mask(*span)):
                self.settle(key, mask)

    def drop_trimmed(self, key: Key) -> None:
        """Drop the waiting messages of an entry that was trimmed from the log."""
        self._withdraw(self._waiting.settle(key, -1))

    def withdraw(self, key: Key, mask: int) -> None:
        """Drop waiting messages that were acknowledged or have expired."""
        self._withdraw(self._waiting.settle(key, mask))

    def _withdraw(self, settled: list[tuple[WaitingEntry, WaitingPart, int]]) -> None:
        for entry, part, hit in settled:
            if part.ordered and self.order is not None and entry.keys is not None:
                self.order.withdrawn(
                    entry.first_ordinal, entry.keys, hit, waits=part.wait in (Wait.TURN, Wait.KEY)
                )
            if entry.key not in self._waiting:
                self._cache.drop(entry.key)

    def clear(self) -> None:
        """Forget all in-flight and waiting messages."""
        self._in_flight.clear()
        self._waiting.clear()
        self._exhausted.clear()
        if self.order is not None:
            self.order.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> None:
        self._closed = True
        self.clear()


def keyed_of(keys: Sequence[str | None], mask: int) -> int:
    """Return a bitmap of the messages in `mask` that have a key."""
    if None not in keys:
        return mask & full_mask(len(keys))
    for index, key in enumerate(keys):
        if key is None:
            mask &= ~(1 << index)
    return mask
