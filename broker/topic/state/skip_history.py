"""Why a cursor or a group's offset has passed messages that no consumer acknowledged.

Only traces read this. An ordinary acknowledgement is not noted: a message that the cursor has
passed, and that is in no range, was acknowledged.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum, unique
from itertools import islice
from operator import itemgetter
from typing import Final

from broker.topic.state.record_fields import FieldReader, Writer
from broker.topic.state.record_format import RecordFormat

MAX_RANGES: Final = 128
"""The most ranges in a history. Beyond that, the oldest are merged, and lose their causes."""
NO_END: Final = 1 << 62
KIND: Final = 143


@unique
class Cause(IntEnum):
    """The numbers are stored."""

    UNKNOWN = 0
    ACKNOWLEDGED = 1
    BEFORE_START = 2
    SKIPPED = 3
    CLEARED = 4
    EXPIRED = 5
    RESET = 6
    PURGED = 7
    OVERFLOWED = 8
    DELETED = 9
    DEAD_LETTERED = 10
    REJECTED = 11
    ADDRESSED = 12
    PEER = 13
    FILTER_CHANGED = 14
    FIRST_COMMIT = 15


PassedRange = tuple[int, int, Cause]
"""The first ordinal, the end, and the cause."""
PassedRanges = tuple[PassedRange, ...]
_FIRST: Final = itemgetter(0)
_END: Final = itemgetter(1)


@dataclass(frozen=True, slots=True)
class MessagesPassed:
    """A record of a subscription's whole history. It precedes the cursor that it explains."""

    name: str
    ranges: PassedRanges


def write_ranges(out: Writer, ranges: PassedRanges) -> Writer:
    return out.ranges([span[:2] for span in ranges]).values(*(span[2] for span in ranges))


def read_ranges(data: FieldReader) -> PassedRanges:
    return tuple((first, end, Cause(data.number())) for first, end in data.ranges())


FORMAT: Final = RecordFormat(
    MessagesPassed,
    lambda record: write_ranges(Writer(KIND).values(record.name), record.ranges),
    {KIND: lambda data: MessagesPassed(data.text(), read_ranges(data))},
)


class SkipHistory:
    """The messages that a cursor has skipped, as ascending ranges of ordinals with their causes."""

    __slots__ = ("_ranges",)

    def __init__(self, ranges: Iterable[PassedRange] = ()) -> None:
        self._ranges = [span for span in ranges if span[0] < span[1]]

    @property
    def ranges(self) -> PassedRanges:
        return tuple(self._ranges)

    def cause_of(self, ordinal: int) -> Cause | None:
        at = bisect_right(self._ranges, ordinal, key=_END)
        is_inside = at < len(self._ranges) and self._ranges[at][0] <= ordinal
        return self._ranges[at][2] if is_inside else None

    def put(self, first: int, end: int, cause: Cause | None) -> None:
        """Replace what is known about a range. None removes it."""
        if first >= end:
            return
        ranges = self._ranges
        start, stop = bisect_left(ranges, first, key=_END), bisect_right(ranges, end, key=_FIRST)
        before, after = list[PassedRange](), list[PassedRange]()
        if start < stop and (span := ranges[start])[0] < first:
            if span[2] is cause:
                first = span[0]
            else:
                before.append((span[0], first, span[2]))
        if start < stop and (span := ranges[stop - 1])[1] > end:
            if span[2] is cause:
                end = span[1]
            else:
                after.append((end, span[1], span[2]))
        ranges[start:stop] = [*before, *(() if cause is None else [(first, end, cause)]), *after]
        if (excess := len(ranges) - MAX_RANGES) > 0:
            ranges[: excess + 1] = [(ranges[0][0], ranges[excess][1], Cause.UNKNOWN)]

    def put_parts(
        self, first: int, end: int, parts: Iterator[tuple[int, int]], cause: Cause | None
    ) -> bool:
        """Do `put` for some parts of a range, and return whether there are any.

        If there are too many, the whole range becomes unknown, which also bounds the work.
        """
        skipped = [*islice(parts, MAX_RANGES + 1)]
        if len(skipped) > MAX_RANGES:
            self.put(first, end, Cause.UNKNOWN)
        else:
            for part in skipped:
                self.put(*part, cause)
        return bool(skipped)

    def fill(self, first: int, end: int, cause: Cause) -> None:
        """Give a cause to those ordinals of a range that have none."""
        known = self.ranges
        self._ranges = [(first, end, cause)] if first < end else []
        for span in known:
            self.put(*span)
