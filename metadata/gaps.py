"""The offsets that a topic has skipped after restores from a backup (M19).

Messages that were stored after the backup are lost, but clients may remember their offsets. The
topic therefore continues at an offset that follows the clock, and is higher than all earlier ones
even if the same backup was restored before. No message has an offset (ordinal) in the gap.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import Annotated, Final

from metadata.declarations import Checked

ORDINALS_PER_MS: Final = 5_000
"""More than a partition can store. Offsets fit into a JavaScript number until the year 2077."""
ORDINALS_FROM_MS: Final = 1_577_836_800_000
"""The start of 2020."""
FIXED_GAP: Final = 1 << 40
"""The size of a gap if the clock is behind the topic's offsets."""


def ordinal_after_restore(used_below: int, now_ms: int) -> int:
    """Return the ordinal at which a topic continues. All that it knows are below `used_below`."""
    by_clock = (now_ms - ORDINALS_FROM_MS) * ORDINALS_PER_MS
    return by_clock if by_clock > used_below else used_below + FIXED_GAP


def _are_ascending(ranges: tuple[tuple[int, int], ...]) -> bool:
    return all(low < high for low, high in pairwise(chain([-1], *ranges)))


@dataclass(frozen=True, slots=True)
class Gaps:
    """The ordinals that name no message, as sorted (first, end) pairs that do not touch."""

    ranges: Annotated[tuple[tuple[int, int], ...], Checked(_are_ascending)] = ()
    restored_below: int = 0
    """The `end` of the restoration that caused the last gap."""
    restored_ms: int = 0
    """The time at which the last gap was made."""

    @property
    def end(self) -> int:
        return self.ranges[-1][1] if self.ranges else 0

    def added(self, first: int, end: int, restored_below: int, now_ms: int) -> Gaps:
        """Return these gaps and another one, which ends after all of them."""
        first = self.end_before(first)
        earlier = (gap for gap in self.ranges if gap[0] < first)
        return Gaps((*earlier, (first, end)), restored_below, now_ms)

    def skip(self, ordinal: int) -> int:
        """Return this ordinal, or if it is in a gap, the first one after the gap."""
        for first, end in self.ranges:
            if first <= ordinal < end:
                return end
        return ordinal

    def end_before(self, ordinal: int) -> int:
        """Return the ordinal that follows the last message before this one."""
        for first, end in self.ranges:
            if first < ordinal <= end:
                return first
        return ordinal

    def outside(self, first: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the parts of `range(first, end)` that are in no gap, as (first, end) pairs."""
        for gap_first, gap_end in self.ranges:
            if first < min(gap_first, end):
                yield first, min(gap_first, end)
            first = max(first, gap_end)
        if first < end:
            yield first, end

    def count(self, first: int, end: int) -> int:
        """Return the number of ordinals in `range(first, end)` that are in no gap."""
        if not self.ranges:
            return max(end - first, 0)
        return sum(stop - start for start, stop in self.outside(first, end))

    def moved(self, ordinal: int, messages: int) -> int:
        """Return the ordinal that is this many messages later, or earlier if it is negative."""
        position = self.count(0, ordinal) + messages
        for first, end in self.ranges:
            if first <= position:
                position += end - first
        return position

    def mask(self, first: int, count: int) -> int:
        """Return a bitmap in which bit i is set if `first + i` is in a gap."""
        bits = 0
        for gap_first, gap_end in self.ranges:
            low, high = max(gap_first - first, 0), min(gap_end - first, count)
            if low < high:
                bits |= (1 << high) - (1 << low)
        return bits


NO_GAPS: Final = Gaps()
