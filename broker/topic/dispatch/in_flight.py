"""Tracks messages in flight: delivered to a consumer, and not yet acknowledged.

Each consumer's count of such messages is updated on every change, so reading it takes constant
time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence, ValuesView
from heapq import heapify, heappop, heappush

from broker.api.requests import WHOLE_ENTRY, MessagePosition
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.log.chunk_positions import chunk_in
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import full_mask

Key = tuple[int, int]
"""Identifies a log entry as (ledger id, entry id)."""

LATE_SPARE = 64
"""Number of stale items allowed in the heap `InFlightEntries._late`.

The heap is rebuilt when its size exceeds twice the number of entries in flight plus this number.
"""


class Part:
    """The messages of one entry that are in flight to one consumer."""

    __slots__ = ("abort_epoch", "consumer", "mask", "reason", "redelivered")

    def __init__(
        self, consumer: ConsumerSession, mask: int, redelivered: int, reason: str, abort_epoch: int
    ) -> None:
        self.abort_epoch = abort_epoch
        """The subscription's abort epoch when these messages were sent."""
        self.consumer = consumer
        self.mask = mask
        self.redelivered = redelivered
        self.reason = reason
        """The reason for the last failure of these messages."""


class InFlightEntry:
    """An entry with messages in flight.

    If the subscription orders messages by key, `keys` lists the key of each message, and
    `is_partial` is true for a chunk other than the last of its message.
    """

    __slots__ = ("count", "first_ordinal", "is_partial", "keys", "parts")

    def __init__(
        self, first_ordinal: int, count: int, keys: Sequence[str | None] | None, parts: list[Part]
    ) -> None:
        self.first_ordinal = first_ordinal
        self.count = count
        self.keys = keys
        self.parts = parts
        self.is_partial = False


class InFlightEntries:
    """One subscription's entries that are delivered, but not fully acknowledged.

    `on_capacity` is called when a consumer was at its limit of unacknowledged messages and now has
    fewer. Dispatch can then try that consumer again.
    """

    def __init__(self, on_capacity: Callable[[ConsumerSession], None]) -> None:
        self._on_capacity = on_capacity
        self.entries: OrderedDict[Key, InFlightEntry] = OrderedDict()
        self._newest: Key = (-1, -1)
        self._late: list[Key] = []
        """A heap of the entries that were sent out of log order."""
        self.messages = 0
        self.acknowledged = 0
        """How many messages have been acknowledged while they were in flight."""
        self.abort_epoch = 0
        self.has_divided = False
        """Whether an entry has ever had several parts."""
        self.sent_end = 0
        """The ordinal after the highest one that a client may have. `clear` keeps it."""

    def __len__(self) -> int:
        return len(self.entries)

    def __contains__(self, key: Key) -> bool:
        return key in self.entries

    def get(self, key: Key) -> InFlightEntry | None:
        return self.entries.get(key)

    def values(self) -> ValuesView[InFlightEntry]:
        return self.entries.values()

    def masks(self) -> dict[int, int]:
        """Return a bitmap of each entry's in-flight messages, keyed by the entry's first offset."""
        found: dict[int, int] = {}
        for sent in self.entries.values():
            for part in sent.parts:
                found[sent.first_ordinal] = found.get(sent.first_ordinal, 0) | part.mask
        return found

    def mask_of(self, entry: StoredEntry) -> int:
        """Return a bitmap of one entry's in-flight messages. Unlike `masks`, it visits no other."""
        mask, sent = 0, self.entries.get((entry.ledger_id, entry.entry_id))
        for part in () if sent is None else sent.parts:
            mask |= part.mask
        return mask

    def add(
        self,
        entry: StoredEntry,
        mask: int,
        keys: Sequence[str | None] | None,
        consumer: ConsumerSession,
        redelivered: int,
        reason: str,
    ) -> None:
        """Record that these messages were sent to this consumer."""
        messages = mask.bit_count()
        self.messages += messages
        consumer.unacknowledged += messages
        if (end := entry.first_ordinal + mask.bit_length()) > self.sent_end:
            self.sent_end = end
        key = (entry.ledger_id, entry.entry_id)
        consumer.held[key] = None
        part = Part(consumer, mask, redelivered, reason, self.abort_epoch)
        sent = self.entries.get(key)
        if sent is not None:
            sent.parts.append(part)
            self.has_divided = True
            return
        sent = self.entries[key] = InFlightEntry(entry.first_ordinal, entry.count, keys, [part])
        if keys is not None and (chunk := chunk_in(entry)) is not None:
            sent.is_partial = not chunk.is_last
        if key >= self._newest:
            self._newest = key
            return
        heappush(self._late, key)
        if len(self._late) > 2 * len(self.entries) + LATE_SPARE:
            self._late = list({late for late in self._late if late in self.entries})
            heapify(self._late)

    def add_whole(self, entries: Sequence[StoredEntry], consumer: ConsumerSession) -> None:
        """Like `add`, for the first delivery of consecutive entries without keys."""
        if (entries[0].ledger_id, entries[0].entry_id) <= self._newest:
            for entry in entries:
                self.add(entry, full_mask(entry.count), None, consumer, 0, "")
            return
        tracked = self.entries
        held = consumer.held
        abort_epoch = self.abort_epoch
        for entry in entries:
            key = (entry.ledger_id, entry.entry_id)
            held[key] = None
            part = Part(consumer, (1 << entry.count) - 1, 0, "", abort_epoch)
            tracked[key] = InFlightEntry(entry.first_ordinal, entry.count, None, [part])
        self._newest = key
        end = entries[-1].end_ordinal
        self.sent_end = max(self.sent_end, end)
        self.messages += end - entries[0].first_ordinal
        consumer.unacknowledged += end - entries[0].first_ordinal

    def settle_whole(
        self, positions: Sequence[MessagePosition]
    ) -> tuple[list[InFlightEntry], list[MessagePosition]]:
        """Stop tracking the entries that one consumer has as a whole, and acknowledges as a whole.

        Return these entries, and the other positions.
        """
        tracked = self.entries
        settled = []
        others = []
        messages = 0
        for position in positions:
            key = (position.ledger_id, position.entry_id)
            sent = tracked.get(key)
            if sent is None or sent.keys is not None or position.append_time_ms:
                others.append(position)
                continue
            part = sent.parts[0]
            whole = (1 << sent.count) - 1
            index = position.batch_index
            mask = position.batch_mask or (whole if index == WHOLE_ENTRY else int(index == 0))
            if mask != whole or part.mask != whole:
                others.append(position)
                continue
            del tracked[key]
            settled.append(sent)
            messages += sent.count
            consumer = part.consumer
            consumer.unacknowledged -= sent.count
            consumer.held.pop(key, None)
            if consumer.parked:
                self._on_capacity(consumer)
        self.messages -= messages
        self.acknowledged += messages
        return settled, others

    def settle(self, key: Key, mask: int) -> int:
        """Stop tracking acknowledged messages, and return a bitmap of the removed messages."""
        sent = self.entries.get(key)
        removed = 0 if sent is None else self._remove(key, sent, mask)
        self.acknowledged += removed.bit_count()
        return removed

    def settle_below(self, floor: int) -> list[tuple[InFlightEntry, int]]:
        """Remove and return the in-flight messages before the message offset `floor`."""
        settled: list[tuple[InFlightEntry, int]] = []
        # For entries sent in log order, the scan can stop at the first that remains.
        while self.entries and self._settle_below(next(iter(self.entries)), floor, settled):
            pass
        while self._late:
            key = self._late[0]
            if key in self.entries and not self._settle_below(key, floor, settled):
                break
            heappop(self._late)
        return settled

    def _settle_below(self, key: Key, floor: int, settled: list[tuple[InFlightEntry, int]]) -> bool:
        sent = self.entries[key]
        below = min(floor - sent.first_ordinal, sent.count)
        if below > 0:
            hit = self._remove(key, sent, full_mask(below))
            if hit:
                self.acknowledged += hit.bit_count()
                settled.append((sent, hit))
        return key not in self.entries

    def take(self, key: Key, consumer: ConsumerSession, mask: int) -> list[tuple[int, int, str]]:
        """Record that these messages are no longer in flight to this consumer.

        Return the removed messages as a list of (bitmap, redelivery count, last failure reason).
        """
        sent = self.entries.get(key)
        taken: list[tuple[int, int, str]] = []
        if sent is not None:
            self._remove(key, sent, mask, consumer, taken)
        return taken

    def transfer(
        self, key: Key, mask: int, source: ConsumerSession, target: ConsumerSession
    ) -> None:
        """Transfer the messages in `mask` from one consumer to another."""
        sent = self.entries[key]
        for part in list(sent.parts):
            hit = part.mask & mask
            if part.consumer is not source or not hit:
                continue
            part.mask ^= hit
            self.has_divided = True
            sent.parts.append(Part(target, hit, part.redelivered, part.reason, part.abort_epoch))
            source.unacknowledged -= hit.bit_count()
            target.unacknowledged += hit.bit_count()
            target.held[key] = None
        sent.parts = [part for part in sent.parts if part.mask]
        if not any(part.consumer is source for part in sent.parts):
            source.held.pop(key, None)

    def _remove(
        self,
        key: Key,
        sent: InFlightEntry,
        mask: int,
        holder: ConsumerSession | None = None,
        taken: list[tuple[int, int, str]] | None = None,
    ) -> int:
        if holder is None and len(sent.parts) == 1:
            return self._remove_from_only_part(key, sent.parts[0], mask)
        removed, kept = 0, []
        for part in sent.parts:
            hit = part.mask & mask
            consumer = part.consumer
            if hit and (holder is None or consumer is holder):
                removed |= hit
                part.mask ^= hit
                messages = hit.bit_count()
                consumer.unacknowledged -= messages
                self.messages -= messages
                if taken is not None:
                    taken.append((hit, part.redelivered, part.reason))
                if not part.mask:
                    consumer.held.pop(key, None)
                if consumer.parked:
                    self._on_capacity(consumer)
            if part.mask:
                kept.append(part)
        if len(kept) != len(sent.parts):
            sent.parts = kept
            for part in kept:
                part.consumer.held[key] = None  # another part of the same consumer was removed
        if not kept:
            del self.entries[key]
        return removed

    def _remove_from_only_part(self, key: Key, part: Part, mask: int) -> int:
        """Remove messages from an entry that has only one `Part`. This is `_remove`'s fast path."""
        hit = part.mask & mask
        if hit:
            consumer, messages = part.consumer, hit.bit_count()
            part.mask ^= hit
            consumer.unacknowledged -= messages
            self.messages -= messages
            if not part.mask:
                del self.entries[key]
                consumer.held.pop(key, None)
            if consumer.parked:
                self._on_capacity(consumer)
        return hit

    def forget_oldest(self) -> None:
        """Stop tracking the entry that was sent first."""
        key = next(iter(self.entries))
        self._remove(key, self.entries[key], -1)

    def clear(self) -> None:
        for sent in self.entries.values():
            for part in sent.parts:
                part.consumer.unacknowledged = 0
                part.consumer.held.clear()
        self.entries.clear()
        self._late.clear()
        self._newest = (-1, -1)
        self.messages = 0

    def __iter__(self) -> Iterator[Key]:
        return iter(self.entries)
