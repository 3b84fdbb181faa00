"""Tracks *suspects*: messages that were in flight to a consumer when that consumer was lost.

A suspect may have crashed the consumer, or may only have been prefetched. Its delivery count is
therefore not increased yet. Instead, the next consumer reports each suspect that its application
starts to process. If that consumer is lost too, the count increases only for the reported messages.

A message stays a suspect until it is acknowledged, even if the topic moves to another broker.
"""

from collections.abc import Iterable, Iterator
from itertools import batched

from broker.topic.state.cursor import Cursor
from broker.topic.state.ordinal_heap import OrdinalHeap
from broker.topic.state.state_records import Suspected

ENTRIES_PER_RECORD = 10_000
"""Maximum number of log entries that one `Suspected` record lists."""


class Suspects:
    """One subscription's messages that were in flight to a lost consumer, and may have crashed it.

    The messages are stored as one bitmask per log entry, keyed by the offset of the entry's first
    message.
    """

    __slots__ = ("_changes", "_masks", "_order", "_recorded")

    def __init__(self, *, recorded: bool) -> None:
        self._recorded = recorded
        self._masks: dict[int, int] = {}
        self._changes: set[int] = set()
        self._order = OrdinalHeap(self._masks)

    def __contains__(self, first_ordinal: int) -> bool:
        return first_ordinal in self._masks

    def __len__(self) -> int:
        return len(self._masks)

    @property
    def changed(self) -> bool:
        """Whether there are changes to write."""
        return bool(self._changes)

    def of(self, first_ordinal: int) -> int:
        """Return a bitmask of the log entry's messages that are suspected of crashing a
        consumer.
        """
        return self._masks.get(first_ordinal, 0)

    def add(self, first_ordinal: int, mask: int) -> None:
        """Mark some messages of a log entry as suspected of crashing a consumer.

        `mask` is a bitmask of these messages.
        """
        before = self._masks.get(first_ordinal, 0)
        if mask & ~before:
            self.restore(first_ordinal, mask)
            if self._recorded:
                self._changes.add(first_ordinal)

    def restore(self, first_ordinal: int, mask: int) -> None:
        """Mark messages as suspected of crashing a consumer, without writing to the state
        ledger.
        """
        if first_ordinal in self._masks:
            self._masks[first_ordinal] |= mask
        else:
            self._masks[first_ordinal] = mask
            self._order.add(first_ordinal)

    def forget(self, first_ordinal: int) -> None:
        """Forget an acknowledged entry."""
        self._masks.pop(first_ordinal, None)

    def forget_below(self, floor: int) -> None:
        """Forget the log entries that end before `floor`, the first unacknowledged message
        offset.
        """
        self._order.forget_below(floor, lambda first: self._masks[first].bit_length(), self.forget)

    def forget_acknowledged(self, cursor: Cursor) -> None:
        """Forget each log entry whose suspected messages are all acknowledged. This scans every
        entry.
        """
        for first, mask in list(self._masks.items()):
            if not mask & ~cursor.mask(first, mask.bit_length()):
                self.forget(first)

    def clear(self) -> None:
        self._masks.clear()
        self._changes.clear()
        self._order.clear()

    def take_changes(self, name: str) -> Iterator[Suspected]:
        """Return state records for the unacknowledged entries that changed since the last call."""
        changes, self._changes = self._changes, set()
        return self._records(name, (first for first in changes if first in self._masks))

    def snapshot(self, name: str) -> Iterator[Suspected]:
        """Return state records for all messages that are suspected of crashing a consumer."""
        return self._records(name, self._masks)

    def _records(self, name: str, ordinals: Iterable[int]) -> Iterator[Suspected]:
        marks = [(first, self._masks[first]) for first in sorted(ordinals)]
        for some in batched(marks, ENTRIES_PER_RECORD, strict=False):
            yield Suspected(name, some)
