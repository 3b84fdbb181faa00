"""When transactions stopped hiding messages, which is when their time to live begins (X9)."""

from bisect import bisect_right
from collections.abc import Iterator
from operator import attrgetter
from typing import Final

from broker.topic.state.transaction_records import MessagesReleased

SPARE_RELEASES: Final = 1_000
"""Releases are merged when their number has doubled and grown by this many."""
PRECISION_BITS: Final = 7
"""Merging postpones a release by less than 1/32 of its age, and never advances one."""

_END, _TIME = attrgetter("end"), attrgetter("time_ms")


class ReleaseTimes:
    """Ranges of ordinals that do not overlap. Their times ascend with their ordinals."""

    __slots__ = ("_limit", "_releases")

    def __init__(self) -> None:
        self._releases: list[MessagesReleased] = []
        self._limit = SPARE_RELEASES

    def __iter__(self) -> Iterator[MessagesReleased]:
        return iter(self._releases)

    def time_ms(self, ordinal: int) -> int:
        """Return when this message was released, or 0 if it was never hidden."""
        releases = self._releases
        at = bisect_right(releases, ordinal, key=_END)
        return releases[at].time_ms if at < len(releases) and releases[at].first <= ordinal else 0

    def first_after(self, time_ms: int) -> int | None:
        """Return the first ordinal that was released after this time, or None."""
        at = bisect_right(self._releases, time_ms, key=_TIME)
        return self._releases[at].first if at < len(self._releases) else None

    def add(self, new: MessagesReleased) -> None:
        releases = self._releases
        if releases:
            last = releases[-1]
            new = MessagesReleased(
                new.first, max(new.end, last.end), max(new.time_ms, last.time_ms)
            )
        while releases and releases[-1].end > new.first:
            if (last := releases.pop()).first < new.first:
                releases.append(MessagesReleased(last.first, new.first, last.time_ms))
        releases.append(new)
        if len(releases) > self._limit:
            self._merge(new.time_ms)

    def _merge(self, now_ms: int) -> None:
        """Join the releases in each interval, whose length is a power of two and grows with age."""
        merged: list[MessagesReleased] = []
        for one in self._releases:
            shift = max((now_ms - one.time_ms).bit_length() - PRECISION_BITS, 0)
            joins = merged and merged[-1].time_ms >> shift == one.time_ms >> shift
            first = merged.pop().first if joins else one.first
            merged.append(MessagesReleased(first, one.end, one.time_ms))
        self._releases, self._limit = merged, 2 * len(merged) + SPARE_RELEASES

    def forget_below(self, ordinal: int) -> None:
        del self._releases[: bisect_right(self._releases, ordinal, key=_END)]
