"""Tracks messages in flight: delivered to a consumer, and not yet acknowledged.

They are kept in runs of consecutive entries, with one mask for each consumer. These runs have no
bodies, and need not begin and end where those of the log do.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from broker.api.requests import EntryIds, EntryKey, MessagePosition
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.masks import set_bits
from broker.topic.dispatch.new_entries import NewEntries
from broker.topic.log.run import MAX_ENTRIES, MAX_MESSAGES
from magnetar.errors import InvalidArgument

Keys = Sequence[str | None]


class Attempt(NamedTuple):
    """What was known about some messages when they were sent."""

    redelivered: int
    reason: str
    """The reason for their last failure."""
    abort_epoch: int


class InFlightEntry(NamedTuple):
    """The state of one entry. `keys` has each message's key, if the subscription orders by key."""

    first_ordinal: int
    messages: int
    mask: int
    keys: Keys | None
    is_early_chunk: bool
    """With `keys`, whether it is a chunk other than the last of its message."""


class InFlightRun:
    """Consecutive entries of one ledger, of which at least one message is in flight."""

    __slots__ = (
        "_last_bits",
        "abort_epoch",
        "attempts",
        "early_chunks",
        "entries_in_flight",
        "entry_id",
        "first_ordinal",
        "keys",
        "ledger_id",
        "mask",
        "masks",
        "ordinals",
    )

    def __init__(self, key: EntryKey, first_ordinal: int, abort_epoch: int) -> None:
        self.ledger_id, self.entry_id = key
        self.first_ordinal = first_ordinal
        self.ordinals = array("q", [first_ordinal])
        """The ordinal at which each entry begins, and the one at which the last entry ends."""
        self.masks: dict[Consumer, int] = {}
        self.mask = 0
        """The union of `masks`, which do not overlap."""
        self.entries_in_flight = 0
        self.abort_epoch = abort_epoch
        self.attempts: dict[Attempt, int] = {}
        """The messages that were redelivered, or sent in another epoch than `abort_epoch`."""
        self.keys: list[str | None] | None = None
        self.early_chunks = 0
        self._last_bits = 0

    def bits(self, start: int, end: int) -> int:
        """Return the mask of the entries at the places `range(start, end)`."""
        first = self.first_ordinal
        return (1 << self.ordinals[end] - first) - (1 << self.ordinals[start] - first)

    def places(self, mask: int) -> Sequence[int]:
        """Return the places of the entries that have a message in `mask`."""
        first = self.first_ordinal
        ordinals = self.ordinals
        if ordinals[-1] - first == len(ordinals) - 1:
            return set_bits(mask)
        return [bisect_left(ordinals, first + bit + 1) - 1 for bit in set_bits(self._marks(mask))]

    def spans(self, mask: int) -> list[tuple[int, int]]:
        """Return the first ordinal and the size of the entries that have a message in `mask`."""
        ordinals = self.ordinals
        return [(ordinals[at], ordinals[at + 1] - ordinals[at]) for at in self.places(mask)]

    def forget_keys(self, mask: int) -> None:
        """Free the keys of acknowledged messages, which one slow message would otherwise keep."""
        if (keys := self.keys) is not None and self.mask:
            for index in set_bits(mask):
                keys[index] = None

    def count_entries(self) -> int:
        """Update `entries_in_flight` after a change of `mask`, and return its growth."""
        before = self.entries_in_flight
        mask = self.mask
        is_single = self.ordinals[-1] - self.first_ordinal == len(self.ordinals) - 1
        self.entries_in_flight = (mask if is_single or not mask else self._marks(mask)).bit_count()
        return self.entries_in_flight - before

    def _marks(self, mask: int) -> int:
        """Return a mask with the last message of each entry that has a message in `mask`."""
        first = self.first_ordinal
        for ordinal in self.ordinals[self._last_bits.bit_count() + 1 :]:
            self._last_bits |= 1 << ordinal - first - 1
        last = self._last_bits
        others = (1 << last.bit_length()) - 1 ^ last
        # Adding ones to the other bits of an entry carries into its last bit, unless they are zero.
        return ((mask & others) + others | mask) & last


Selection = list[tuple[InFlightRun, int]]
"""Some messages of runs, as a mask for each run."""


class InFlight:
    """One subscription's messages in flight. Only `Outstanding` changes them.

    `on_capacity` is called when a parked consumer has fewer of them than before.
    """

    def __init__(self, on_capacity: Callable[[Consumer], None]) -> None:
        self._on_capacity = on_capacity
        self._runs: list[InFlightRun] = []
        """They are in log order, and do not overlap."""
        self._first_keys: list[EntryKey] = []
        self._runs_of: dict[Consumer, dict[InFlightRun, None]] = {}
        self.entries = 0
        self.messages = 0
        self.has_divided = False
        """Whether an entry has ever been sent in several parts."""

    # --- reading

    def _find(self, key: EntryKey) -> tuple[InFlightRun, int] | None:
        """Return the run that has an entry, and its place. It may have nothing in flight."""
        if at := bisect_right(self._first_keys, key):
            run = self._runs[at - 1]
            place = key[1] - run.entry_id
            if run.ledger_id == key[0] and place < len(run.ordinals) - 1:
                return run, place
        return None

    def locate(self, key: EntryKey, mask: int) -> tuple[InFlightRun, int, int] | None:
        """Return an entry's run, the bit at which it begins, and `mask` as a mask of that run."""
        if (found := self._find(key)) is None:
            return None
        run, place = found
        shift = run.ordinals[place] - run.first_ordinal
        return run, shift, mask << shift & run.bits(place, place + 1)

    def get(self, key: EntryKey) -> InFlightEntry | None:
        """Return the state of an entry, or None if none of its messages is in flight."""
        if (found := self._find(key)) is None:
            return None
        run, place = found
        first = run.ordinals[place]
        count = run.ordinals[place + 1] - first
        shift = first - run.first_ordinal
        if not (mask := run.mask >> shift & (1 << count) - 1):
            return None
        keys = None if run.keys is None else run.keys[shift : shift + count]
        return InFlightEntry(first, count, mask, keys, bool(run.early_chunks >> shift & 1))

    def mask_of(self, key: EntryKey, consumer: Consumer | None = None) -> int:
        """Return the messages of an entry that are in flight to a consumer, or to any."""
        if (found := self.locate(key, -1)) is None:
            return 0
        run, shift, bits = found
        return (bits & (run.mask if consumer is None else run.masks.get(consumer, 0))) >> shift

    def consumers_of(self, key: EntryKey, mask: int) -> list[Consumer]:
        """Return the consumers to which these messages of an entry are in flight."""
        if (found := self.locate(key, mask)) is None:
            return []
        return [consumer for consumer, own in found[0].masks.items() if own & found[2]]

    def abort_epoch_of(self, key: EntryKey, bit: int) -> int | None:
        """Return the abort epoch in which a message was sent, or None if it is not in flight."""
        if (found := self.locate(key, bit)) is None or not found[0].mask & found[2]:
            return None
        run, _, bit = found
        epochs = (attempt.abort_epoch for attempt, mask in run.attempts.items() if mask & bit)
        return next(epochs, run.abort_epoch)

    def entries_of(self, consumer: Consumer | None = None) -> list[EntryKey]:
        """Return the entries in flight to a consumer, or to any, in log order."""
        if consumer is None:
            masks = [(run, run.mask) for run in self._runs]
        else:
            runs = sorted(self._runs_of.get(consumer, ()), key=_first_ordinal)
            masks = [(run, run.masks[consumer]) for run in runs]
        return [(run.ledger_id, run.entry_id + at) for run, x in masks for at in run.places(x)]

    def masks(self) -> Iterator[tuple[int, int]]:
        """Yield the first ordinal of each entry in flight, and the mask of its messages."""
        for run in self._runs:
            for first, count in run.spans(run.mask):
                yield first, run.mask >> first - run.first_ordinal & (1 << count) - 1

    def begins_batch(self, ordinal: int) -> bool:
        """Return whether an entry with several messages begins at this ordinal and is in flight."""
        at = bisect_right(self._runs, ordinal, key=_first_ordinal)
        return any(
            first == ordinal and end > first + 1 and run.mask & run.bits(place, place + 1)
            for run in self._runs[max(at - 1, 0) : at]
            for place, (first, end) in enumerate(pairwise(run.ordinals))
        )

    def ends_before(self, ledger_id: int, entry_id: int) -> bool:
        """Return whether this entry is after all runs."""
        if not self._runs:
            return True
        last = self._runs[-1]
        return (last.ledger_id, last.entry_id + len(last.ordinals) - 1) <= (ledger_id, entry_id)

    def select(
        self, positions: Sequence[MessagePosition]
    ) -> tuple[Selection, list[MessagePosition]]:
        """Return the messages that these positions select in the runs, and the other positions."""
        if type(positions) is EntryIds:
            return self._select_entries(positions.ledger_id, sorted(positions.entry_ids))
        masks: dict[InFlightRun, int] = {}
        others = []
        ledger_id = base = end = -1
        for position in positions:
            if position.ledger_id != ledger_id or not base <= position.entry_id < end:
                if (found := self._find((position.ledger_id, position.entry_id))) is None:
                    others.append(position)
                    continue
                run = found[0]
                ledger_id = run.ledger_id
                base = run.entry_id
                end = base + len(run.ordinals) - 1
            first = run.ordinals[position.entry_id - base]
            try:
                mask = position.mask_of(run.ordinals[position.entry_id - base + 1] - first)
            except InvalidArgument:
                mask = 0
            if mask and not position.append_time_ms:
                masks[run] = masks.get(run, 0) | mask << first - run.first_ordinal
            else:
                others.append(position)
        return [*masks.items()], others

    def _select_entries(
        self, ledger_id: int, entry_ids: list[int]
    ) -> tuple[Selection, list[MessagePosition]]:
        selection: Selection = []
        others = []
        start = 0
        while start < len(entry_ids):
            if (found := self._find((ledger_id, entry_ids[start]))) is None:
                others.append(MessagePosition(ledger_id, entry_ids[start]))
                start += 1
                continue
            run = found[0]
            base = run.entry_id
            first = run.first_ordinal
            ordinals = run.ordinals
            end = bisect_left(entry_ids, base + len(ordinals) - 1, start)
            mask = 0
            if ordinals[-1] - first == len(ordinals) - 1:
                for entry_id in entry_ids[start:end]:
                    mask |= 1 << entry_id - base
            else:
                for entry_id in entry_ids[start:end]:
                    mask |= run.bits(entry_id - base, entry_id - base + 1)
            selection.append((run, mask))
            start = end
        return selection, others

    def select_below(self, floor: int) -> Selection:
        """Return the messages of the runs that are before the ordinal `floor`."""
        return [
            (run, (1 << min(floor, run.ordinals[-1]) - run.first_ordinal) - 1)
            for run in self._runs[: bisect_left(self._runs, floor, key=_first_ordinal)]
        ]

    def runs(self) -> list[InFlightRun]:
        return self._runs[:]

    # --- changing

    def add(
        self,
        key: EntryKey,
        ordinals: array[int],
        keys: Keys | None,
        masks: Mapping[Consumer, int],
        attempt: Attempt,
    ) -> tuple[InFlightRun, int]:
        """Record which messages of some consecutive entries were sent to each consumer.

        `ordinals` are as in a run. Unless there is only one entry, `ends_before` must be true for
        the first. Return the run that has the entries now, and the bit at which they begin.
        """
        run = self._run_for(key, ordinals, attempt.abort_epoch)
        shift = ordinals[0] - run.first_ordinal
        if keys is not None or run.keys is not None:
            _set_keys(run, shift, keys or [None] * (ordinals[-1] - ordinals[0]))
        if run.mask >> shift & (1 << ordinals[-1] - ordinals[0]) - 1:
            self.has_divided = True
        added = 0
        for consumer, mask in masks.items():
            self._give(run, consumer, mask << shift)
            added |= mask
        self.messages += added.bit_count()
        added <<= shift
        if attempt != (0, "", run.abort_epoch):
            run.attempts[attempt] = run.attempts.get(attempt, 0) | added
        run.mask |= added
        self.entries += run.count_entries()
        return run, shift

    def extend(self, new: NewEntries, consumer: Consumer, abort_epoch: int) -> bool:
        """Like `add`, if these entries continue the consumer's part of the last run, and fit."""
        if not self._runs:
            return False
        run = self._runs[-1]
        ordinals = run.ordinals
        shift = new.first_ordinal - run.first_ordinal
        if ordinals[-1] != new.first_ordinal or run.ledger_id != new.stretch[0].ledger_id:
            return False
        if len(ordinals) > MAX_ENTRIES or shift >= MAX_MESSAGES:
            return False
        if run.abort_epoch != abort_epoch or consumer not in run.masks:
            return False
        messages = new.messages
        entries = len(new.ends)
        added = (1 << messages) - 1 << shift
        ordinals += new.ends
        run.mask |= added
        run.masks[consumer] |= added
        run.entries_in_flight += entries
        consumer.unacknowledged += messages
        self.entries += entries
        self.messages += messages
        return True

    def _run_for(self, key: EntryKey, ordinals: array[int], abort_epoch: int) -> InFlightRun:
        """Return the run that has these entries, after extending or inserting one if necessary."""
        at = bisect_right(self._first_keys, key)
        if at and (run := self._runs[at - 1]).ledger_id == key[0]:
            place = key[1] - run.entry_id
            length = len(run.ordinals) - 1
            if place < length:
                return run
            max_messages = MAX_MESSAGES if run.keys is None else MAX_ENTRIES
            has_room = length < MAX_ENTRIES and ordinals[0] - run.first_ordinal < max_messages
            if has_room and place == length and run.ordinals[-1] == ordinals[0]:
                run.ordinals += ordinals[1:]
                return run
        run = InFlightRun(key, ordinals[0], abort_epoch)
        run.ordinals += ordinals[1:]
        self._first_keys.insert(at, key)
        self._runs.insert(at, run)
        return run

    def _give(self, run: InFlightRun, consumer: Consumer, mask: int) -> None:
        consumer.unacknowledged += mask.bit_count()
        if consumer in run.masks:
            run.masks[consumer] |= mask
        else:
            run.masks[consumer] = mask
            self._runs_of.setdefault(consumer, {})[run] = None

    def _release(self, run: InFlightRun, consumer: Consumer, mask: int) -> None:
        consumer.unacknowledged -= mask.bit_count()
        if left := run.masks[consumer] ^ mask:
            run.masks[consumer] = left
        else:
            del run.masks[consumer]
            del self._runs_of[consumer][run]
            if not consumer.unacknowledged:
                del self._runs_of[consumer]
        if consumer.parked:
            self._on_capacity(consumer)

    def remove(self, run: InFlightRun, mask: int) -> int:
        """Stop tracking some messages of a run, and return those that were in flight."""
        if not (removed := mask & run.mask):
            return 0
        for consumer in [one for one, own in run.masks.items() if own & removed]:
            self._release(run, consumer, run.masks[consumer] & removed)
        if run.attempts:
            run.attempts = {one: left for one, x in run.attempts.items() if (left := x & ~removed)}
        run.mask ^= removed
        self.messages -= removed.bit_count()
        self.entries += run.count_entries()
        if not run.mask:
            at = bisect_left(self._first_keys, (run.ledger_id, run.entry_id))
            del self._first_keys[at]
            del self._runs[at]
        return removed

    def take(self, key: EntryKey, consumer: Consumer, mask: int) -> list[tuple[int, int, str]]:
        """Remove those of an entry's messages in `mask` that are in flight to this consumer.

        Return them as a list of (mask, redelivery count, last failure reason).
        """
        if (found := self.locate(key, mask)) is None:
            return []
        run, shift, mask = found
        mask = first_attempts = mask & run.masks.get(consumer, 0)
        taken = []
        for attempt, own in run.attempts.items():
            if hit := own & mask:
                taken.append((hit >> shift, attempt.redelivered, attempt.reason))
                first_attempts ^= hit
        if first_attempts:
            taken.insert(0, (first_attempts >> shift, 0, ""))
        self.remove(run, mask)
        return taken

    def transfer(self, key: EntryKey, mask: int, old: Consumer, new: Consumer) -> None:
        """Transfer some messages of an entry from one consumer to another."""
        found = self.locate(key, mask)
        if found is not None and (moved := found[2] & found[0].masks.get(old, 0)):
            self.has_divided = True
            self._release(found[0], old, moved)
            self._give(found[0], new, moved)

    def forget_oldest(self) -> None:
        """Stop tracking the first entry."""
        run = self._runs[0]
        (place,) = run.places(run.mask & -run.mask)
        self.remove(run, run.bits(place, place + 1))

    def clear(self) -> None:
        for consumer in self._runs_of:
            consumer.unacknowledged = 0
        self._runs_of.clear()
        self._runs.clear()
        self._first_keys.clear()
        self.entries = self.messages = 0


def _first_ordinal(run: InFlightRun) -> int:
    return run.first_ordinal


def _set_keys(run: InFlightRun, shift: int, keys: Keys) -> None:
    if run.keys is None:
        run.keys = [None] * (run.ordinals[-1] - run.first_ordinal)
    run.keys[shift : shift + len(keys)] = keys
