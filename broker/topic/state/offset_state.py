"""What a topic stores about the offsets of its log."""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from broker.topic.state.offset_records import MessagesSkipped, OffsetRecord, StartMoved, TimeMarked
from magnetar.entry import FORMAT_VERSION, EntryHeader, parse_header
from magnetar.entry.foreign import max_timestamp_ms
from magnetar.entry.layout import VERSION_AT
from magnetar.runtime.network import Buffer
from metadata.gaps import NO_GAPS

MAX_MARKS: Final = 1_024


class OffsetState:
    """The start offset, the skipped ranges, and an index of timestamps.

    In some batches the producer chose the timestamps, which are therefore in no order. Once a topic
    has such a batch, each checkpoint marks the highest timestamp so far. Other batches count with
    their append time.
    """

    __slots__ = ("_marks", "_spacing", "gaps", "is_indexed", "latest_ms", "skipped", "start")

    def __init__(self) -> None:
        self.start = 0
        self.skipped: tuple[MessagesSkipped, ...] = ()
        self.is_indexed = False
        self.latest_ms = 0
        self._marks: list[TimeMarked] = []
        self.gaps = NO_GAPS
        self._spacing = 1
        """The smallest number of messages between two marks, except for the last."""

    def appended(
        self, batch: Buffer, append_time_ms: int, header: EntryHeader | None = None
    ) -> None:
        """Note the highest timestamp of a batch that is appended or replayed."""
        time_ms = append_time_ms
        if batch[VERSION_AT] != FORMAT_VERSION:
            chosen_ms = max_timestamp_ms(batch, header or parse_header(batch))
            if chosen_ms is not None:
                self.is_indexed, time_ms = True, chosen_ms
        if time_ms > self.latest_ms:
            self.latest_ms = time_ms

    def checkpoint_restored(self, append_time_ms: int) -> None:
        """Take a checkpoint's append time as the highest timestamp, unless there is an index."""
        if not self.is_indexed:
            self.latest_ms = append_time_ms

    def mark(self, end_ordinal: int) -> TimeMarked | None:
        """Add a mark at the end of the log and return it, unless it is not needed."""
        if (mark := self._next_mark(end_ordinal)) is not None:
            self._add(mark)
        return mark

    def _next_mark(self, end_ordinal: int) -> TimeMarked | None:
        if not self.is_indexed or (self._marks and self._marks[-1].ordinal == end_ordinal):
            return None
        return TimeMarked(end_ordinal, self.latest_ms)

    def search_from(self, time_ms: int) -> int:
        """Return an ordinal below which all timestamps are earlier than `time_ms`."""
        at = bisect_left(self._marks, time_ms, key=lambda mark: mark.time_ms)
        return self._marks[at - 1].ordinal if at else 0

    def forget_marks(self, first_ordinal: int) -> None:
        """Forget the marks of deleted messages, except the last."""
        at = bisect_left(self._marks, first_ordinal, key=lambda mark: mark.ordinal)
        del self._marks[: max(at - 1, 0)]

    def forget_skipped(self, now_ms: int) -> None:
        """Forget the ranges whose time has ended, except the last, after which the next begins."""
        kept = (skipped for skipped in self.skipped[:-1] if skipped.until_ms > now_ms)
        self.skipped = (*kept, *self.skipped[-1:])

    def _add(self, mark: TimeMarked) -> None:
        marks, count = self._marks, self.gaps.count
        if len(marks) > 1 and count(marks[-2].ordinal, marks[-1].ordinal) < self._spacing:
            marks.pop()
        marks.append(mark)
        if len(marks) > MAX_MARKS:
            self._spacing = 1 + 2 * count(marks[0].ordinal, mark.ordinal) // MAX_MARKS
            self._marks = []
            for one in marks:
                self._add(one)

    def apply(self, record: OffsetRecord) -> None:
        match record:
            case StartMoved():
                self.start = max(self.start, record.ordinal)
            case MessagesSkipped():
                earlier = (skipped for skipped in self.skipped if skipped.first < record.first)
                self.skipped = (*earlier, record)
            case TimeMarked():
                self.is_indexed, self.latest_ms = True, max(self.latest_ms, record.time_ms)
                self._add(record)

    def snapshot(self, end_ordinal: int) -> Iterator[OffsetRecord]:
        if self.start:
            yield StartMoved(self.start)
        yield from self.skipped
        yield from self._marks
        # It is not added: if the snapshot is discarded, the next checkpoint must write it.
        if (mark := self._next_mark(end_ordinal)) is not None:
            yield mark
