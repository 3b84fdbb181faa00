"""Tracks the acknowledgements within encrypted batches.

Such a batch has one offset, and so one bit in a cursor, but Pulsar's clients acknowledge each of
its messages. The cursor's bit is set once none is left.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import batched
from typing import Final

from broker.topic.state.cursor import Cursor
from broker.topic.state.ordinal_heap import OrdinalHeap
from broker.topic.state.record_fields import FieldReader, Writer
from broker.topic.state.record_format import RecordFormat

KIND: Final = 124
MAX_MESSAGES: Final = 1 << 16
"""Limits the size of a bitmap, which the client chooses."""
BATCHES_PER_RECORD: Final = 32


@dataclass(frozen=True, slots=True)
class PartlyAcknowledged:
    """A record of encrypted batches, each as its offset and a bitmap of the messages left."""

    name: str
    batches: tuple[tuple[int, int], ...]


def _write(record: PartlyAcknowledged) -> Writer:
    out = Writer(KIND)
    out.text(record.name)
    out.bitmaps(record.batches)
    return out


def _read(data: FieldReader) -> PartlyAcknowledged:
    name = data.text()
    count = data.number()
    return PartlyAcknowledged(name, tuple((data.number(), data.bitmap()) for _ in range(count)))


FORMAT: Final = RecordFormat(PartlyAcknowledged, _write, {KIND: _read})


class EncryptedBatches:
    """One subscription's partly acknowledged encrypted batches."""

    __slots__ = ("_changes", "_order", "_recorded", "left")

    def __init__(self, *, recorded: bool) -> None:
        self._recorded = recorded
        self.left: dict[int, int] = {}
        """A bitmap of each batch's unacknowledged messages, by its offset."""
        self._changes: dict[int, None] = {}
        self._order = OrdinalHeap(self.left)

    def acknowledge_except(self, ordinal: int, left: int) -> bool:
        """Acknowledge the messages that are not in `left`, and return whether any remain."""
        left &= self.left.get(ordinal, -1)
        if left:
            self._put(ordinal, left)
            if self._recorded:
                self._changes[ordinal] = None
        return bool(left)

    def restore(self, record: PartlyAcknowledged) -> None:
        for ordinal, left in record.batches:
            self._put(ordinal, left)

    def _put(self, ordinal: int, left: int) -> None:
        is_new = ordinal not in self.left
        self.left[ordinal] = left
        if is_new:
            self._order.add(ordinal)

    def forget(self, ordinal: int) -> None:
        self.left.pop(ordinal, None)

    def forget_below(self, floor: int) -> None:
        self._order.forget_below(floor, lambda _ordinal: 1, self.forget)

    def forget_acknowledged(self, cursor: Cursor) -> None:
        for ordinal in [*self.left]:
            if cursor.mask(ordinal, 1):
                self.forget(ordinal)

    def clear(self) -> None:
        self.left.clear()
        self._changes.clear()
        self._order.clear()

    def take_changes(self, name: str) -> Iterable[PartlyAcknowledged]:
        """Return the records of what has changed since the last call."""
        if not self._changes:
            return ()
        changes = self._changes
        self._changes = {}
        return self._records(name, changes)

    def snapshot(self, name: str) -> Iterator[PartlyAcknowledged]:
        return self._records(name, self.left)

    def _records(self, name: str, ordinals: Iterable[int]) -> Iterator[PartlyAcknowledged]:
        batches = [(ordinal, self.left[ordinal]) for ordinal in ordinals if ordinal in self.left]
        for some in batched(batches, BATCHES_PER_RECORD, strict=False):
            yield PartlyAcknowledged(name, some)
