"""What a topic stores as a participant: its open transactions, and its aborted messages.

The log has no markers. An entry names its transaction, and the state ledger has the outcome. Like
the deduplication state, the ordinals of open transactions are written with each checkpoint, and
those after it are found by a replay of the log.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from broker.api.transactions import ProducerEpoch, Status, TransactionInfo
from broker.topic.state.record_format import FeatureRecord
from broker.topic.state.release_times import ReleaseTimes
from broker.topic.state.transaction_records import (
    AcknowledgementsPending,
    CursorId,
    MessagesReleased,
    ParticipantRecord,
    RangesWritten,
    TransactionEnded,
    TransactionJoined,
)
from metadata.gaps import Gaps

NONE_OPEN: Final = 1 << 63
RANGES_PER_RECORD: Final = 10_000


def count_outside(sets: Iterable[Ranges], gaps: Gaps, first: int, end: int) -> int:
    """Return how many messages of `range(first, end)` are in none of some disjoint sets."""
    left = messages = gaps.count(first, end)
    for one in filter(None, sets if messages else ()):
        if messages == end - first:
            left -= one.count(first, end)
        else:
            left -= sum(gaps.count(*part) for part in one.between(first, end))
    return max(left, 0)


class Ranges:
    """A set of ordinals, as sorted ranges that do not touch each other."""

    __slots__ = ("_ends", "_firsts")

    def __init__(self) -> None:
        self._firsts = array("q")
        self._ends = array("q")

    def __bool__(self) -> bool:
        return bool(self._ends)

    def __contains__(self, ordinal: int) -> bool:
        return self.last_outside(ordinal) != ordinal

    @property
    def first(self) -> int:
        return self._firsts[0]

    @property
    def end(self) -> int:
        return self._ends[-1] if self._ends else 0

    def last_outside(self, ordinal: int) -> int:
        """Return the highest ordinal up to this one that is not in the set."""
        at = bisect_right(self._firsts, ordinal) - 1
        return self._firsts[at] - 1 if at >= 0 and ordinal < self._ends[at] else ordinal

    def first_outside(self, ordinal: int) -> int:
        """Return the lowest ordinal from this one on that is not in the set."""
        return self._ends[bisect_right(self._ends, ordinal)] if ordinal in self else ordinal

    def count(self, first: int, end: int) -> int:
        """Return how many ordinals of `range(first, end)` are in the set."""
        low, high = bisect_right(self._ends, first), bisect_left(self._firsts, end)
        if low >= high or first >= end:
            return 0
        cut = max(first - self._firsts[low], 0) + max(self._ends[high - 1] - end, 0)
        return sum(self._ends[low:high]) - sum(self._firsts[low:high]) - cut

    def between(self, first: int = 0, end: int = NONE_OPEN) -> Iterator[tuple[int, int]]:
        """Yield the set's ranges, cut to the ordinals from `first` up to `end`."""
        for at in range(bisect_right(self._ends, first), bisect_left(self._firsts, end)):
            yield max(self._firsts[at], first), min(self._ends[at], end)

    def outside(self, first: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the parts of a range that are not in the set."""
        for low, high in (*self.between(first, end), (end, end)):
            if first < low:
                yield first, low
            first = high

    def mask(self, first: int, count: int) -> int:
        """Return a bitmap of the ordinals from `first` on that are in the set."""
        found = self.between(first, first + count)
        return sum((1 << high - first) - (1 << low - first) for low, high in found)

    def add_mask(self, first: int, mask: int) -> None:
        """Add the ordinal `first + i` for each set bit i."""
        while mask:
            lowest = mask & -mask
            above = (mask + lowest) & ~mask
            self.add(first + lowest.bit_length() - 1, first + above.bit_length() - 1)
            mask &= -above

    def add(self, first: int, end: int) -> None:
        low, high = bisect_left(self._ends, first), bisect_right(self._firsts, end)
        if low < high:
            first, end = min(first, self._firsts[low]), max(end, self._ends[high - 1])
        self._firsts[low:high] = array("q", [first])
        self._ends[low:high] = array("q", [end])

    def remove(self, first: int, end: int) -> None:
        low, high = bisect_right(self._ends, first), bisect_left(self._firsts, end)
        if low < high:
            sides = (self._firsts[low], first), (end, self._ends[high - 1])
            left = [(start, stop) for start, stop in sides if start < stop]
            self._firsts[low:high] = array("q", [start for start, _ in left])
            self._ends[low:high] = array("q", [stop for _, stop in left])

    def in_parts(self, first: int = 0) -> Iterator[tuple[tuple[int, int], ...]]:
        """Yield the ranges from an ordinal on, as many at a time as one record takes."""
        ranges = self.between(first)
        while part := tuple(islice(ranges, RANGES_PER_RECORD)):
            yield part

    def forget_below(self, ordinal: int) -> None:
        at = bisect_right(self._ends, ordinal)
        del self._firsts[:at], self._ends[:at]


class OpenTransaction:
    """One transaction's part in a topic."""

    __slots__ = (
        "acknowledged",
        "acknowledgements",
        "attached",
        "ending",
        "info",
        "ranges",
        "recorded",
        "status",
    )

    def __init__(self, info: TransactionInfo) -> None:
        self.info = info
        self.ranges = Ranges()
        """The ordinals of its messages, including those that are being written."""
        self.recorded = 0
        """The ordinal below which the state ledger has `ranges`."""
        self.acknowledgements: list[AcknowledgementsPending] = []
        self.acknowledged: dict[CursorId, dict[int, int]] = {}
        """The bitmaps of `acknowledgements`, by the first ordinal of their entries."""
        self.attached: list[FeatureRecord] = []
        """The records of features that take effect with it. A snapshot repeats them."""
        self.status = Status.OPEN
        """Once it is not OPEN, nothing can be added."""
        self.ending: TransactionEnded | None = None
        """The record that is being written. It takes effect only when it is durable (X4)."""


class TransactionState:
    """The open transactions of one topic, and the ordinals of its aborted messages."""

    __slots__ = (
        "_by_producer",
        "_ended",
        "_writing",
        "aborted",
        "known_from",
        "open",
        "open_from",
        "released",
        "uncommitted_messages",
    )

    def __init__(self) -> None:
        self.open: dict[int, OpenTransaction] = {}
        self.open_from = NONE_OPEN
        """The first ordinal of any open transaction."""
        self.aborted = Ranges()
        self.released = ReleaseTimes()
        self.uncommitted_messages = 0
        """The messages of the open transactions, and of those that were aborted since the load."""
        self.known_from = 0
        """Aborted messages below this ordinal are deleted, and may be missing from `aborted`."""
        self._writing: dict[int, int] = {}
        """The first ordinal of each open transaction that has messages, in ascending order."""
        self._by_producer: dict[int, list[OpenTransaction]] = {}
        self._ended: set[int] = set()
        """The transactions that ended after the last checkpoint, and may have entries after it."""

    def may_join(self, transaction_id: int) -> bool:
        """A late request must not open one again: a replay would give it its old entries."""
        return transaction_id not in self.open and transaction_id not in self._ended

    @property
    def first_open(self) -> OpenTransaction | None:
        """The transaction at which consumers stop."""
        return self.open.get(next(iter(self._writing), 0))

    @property
    def end_ordinal(self) -> int:
        """The ordinal after the last message that is aborted or part of an open transaction."""
        return max([self.aborted.end, *(one.ranges.end for one in self.open.values())])

    def of_producer(self, producer: ProducerEpoch) -> OpenTransaction | None:
        """Return a producer's open transaction. Another may have been joined by a late request."""
        known = self._by_producer.get(producer.producer_id, ())
        found = max(known, key=lambda one: one.info.begun_ms, default=None)
        is_open = found and found.info.producer == producer and found.status is Status.OPEN
        return found if is_open else None

    def appended(self, transaction_id: int, first: int, end: int) -> None:
        """Note an entry of an open transaction, before it is confirmed."""
        self.open[transaction_id].ranges.add(first, end)
        self.uncommitted_messages += end - first
        self._writing.setdefault(transaction_id, first)
        self.open_from = min(self.open_from, first)

    def apply(self, record: ParticipantRecord) -> None:
        match record:
            case TransactionJoined(info):
                self.open[info.transaction_id] = joined = OpenTransaction(info)
                if info.transactional_id:
                    self._by_producer.setdefault(info.producer.producer_id, []).append(joined)
            case RangesWritten(0, ranges):
                for first, end in ranges:
                    self.aborted.add(first, end)
            case RangesWritten(transaction_id, ranges):
                for first, end in ranges:
                    self.appended(transaction_id, first, end)
                self.open[transaction_id].recorded = ranges[-1][1]
            case AcknowledgementsPending():
                transaction = self.open[record.transaction_id]
                transaction.acknowledgements.append(record)
                masks = transaction.acknowledged.setdefault(record.cursor, {})
                for one in record.entries:
                    masks[one.first_ordinal] = masks.get(one.first_ordinal, 0) | one.mask
            case MessagesReleased():
                self.released.add(record)
            case TransactionEnded(transaction_id, status):
                self._end(self.open.pop(transaction_id), status)

    def _end(self, ended: OpenTransaction, status: Status) -> None:
        info = ended.info
        if ended.ranges:
            self._ended.add(info.transaction_id)
        if status is Status.ABORTED:
            for first, end in ended.ranges.between():
                self.aborted.add(first, end)
        else:
            self.uncommitted_messages -= ended.ranges.count(0, NONE_OPEN)
        self._writing.pop(info.transaction_id, None)
        self.open_from = next(iter(self._writing.values()), NONE_OPEN)
        if info.transactional_id:
            others = self._by_producer[info.producer.producer_id]
            others.remove(ended)
            if not others:
                del self._by_producer[info.producer.producer_id]

    def forget_below(self, ordinal: int) -> None:
        """Forget the aborts and release times of deleted messages."""
        self.released.forget_below(ordinal)
        if self.aborted and self.aborted.first < ordinal:
            self.known_from = max(self.known_from, ordinal)
            self.aborted.forget_below(ordinal)

    # --- recovery

    def restore(self, record: ParticipantRecord) -> None:
        """Apply a record while the topic loads."""
        self.apply(record)
        if isinstance(record, TransactionEnded):
            self._ended.add(record.transaction_id)

    def checkpointed(self) -> None:
        """Forget the ended transactions, since no replay reaches their entries any more."""
        self._ended.clear()

    def replayed(self, transaction_id: int, first: int, end: int) -> bool:
        """Note an entry after the last checkpoint, and return whether its transaction is known.

        One is unknown only in adopted ledgers or after a restore. It counts as aborted.
        """
        if transaction_id in self.open:
            self.appended(transaction_id, first, end)
        elif transaction_id not in self._ended:
            self.aborted.add(first, end)
            return False
        return True

    def loaded(self) -> None:
        """Find the first open ordinal after the replay."""
        self._writing = dict(sorted(self._writing.items(), key=lambda pair: pair[1]))
        self.open_from = next(iter(self._writing.values()), NONE_OPEN)

    # --- records

    def changes(self, end_ordinal: int) -> list[RangesWritten]:
        """Return the records for a checkpoint at this ordinal."""
        return [
            record
            for transaction_id in self._writing
            for record in self.unrecorded(self.open[transaction_id], end_ordinal)
        ]

    def unrecorded(self, transaction: OpenTransaction, end_ordinal: int) -> Sequence[RangesWritten]:
        """Return the records of a transaction's stored messages that were not returned before."""
        if transaction.ending is not None:
            return ()
        ranges = transaction.ranges.between(transaction.recorded, end_ordinal)
        records = [*range_records(transaction.info.transaction_id, ranges)]
        transaction.recorded = max(transaction.recorded, end_ordinal)
        return records

    def snapshot(self, end_ordinal: int) -> Iterator[ParticipantRecord | FeatureRecord]:
        yield from range_records(0, self.aborted.between())
        yield from self.released
        for transaction_id, one in self.open.items():
            yield TransactionJoined(one.info)
            yield from range_records(transaction_id, one.ranges.between(0, end_ordinal))
            yield from one.acknowledgements
            yield from one.attached
            if one.ending is not None:
                yield one.ending


def range_records(
    transaction_id: int, ranges: Iterable[tuple[int, int]]
) -> Iterator[RangesWritten]:
    remaining = (one for one in ranges if one[0] < one[1])
    while some := tuple(islice(remaining, RANGES_PER_RECORD)):
        yield RangesWritten(transaction_id, some)
