"""Assigns keys to the consumers that have named their hash ranges. A key may have no owner."""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Sequence
from operator import itemgetter
from typing import Final

from broker.api.hash_ranges import HASHES, Range, hash_of, hashed_key
from magnetar.entry import EntryView

_FIRST: Final = itemgetter(0)


def range_keys(view: EntryView) -> list[str]:
    """Return a key for every message, with one character for each byte that is hashed."""
    return [hashed_key(view, index).decode("latin-1") for index in range(view.count)]


def range_slot_of(key: str) -> int:
    """Return the slot of one of the `range_keys`."""
    return hash_of(key.encode("latin-1"))


class RangeSlots[C: Hashable]:
    """It takes the place of `StickySlots`. The ranges of its members must not overlap."""

    def __init__(self, ranges_of: Callable[[C], Sequence[Range]]) -> None:
        self.version = 0
        self._ranges_of = ranges_of
        self._owned: list[tuple[int, int, C]] = []

    def join(self, consumer: C) -> None:
        self.version += 1
        self._owned += [(first, last, consumer) for first, last in self._ranges_of(consumer)]
        self._owned.sort(key=_FIRST)

    def leave(self, consumer: C) -> None:
        self.version += 1
        self._owned = [owned for owned in self._owned if owned[2] is not consumer]

    def owner(self, slot: int) -> C | None:
        return self.owner_within(slot, slot)

    def owner_within(self, first: int, last: int) -> C | None:
        """Return a consumer that owns a part of this range, or None."""
        place = bisect_right(self._owned, last, key=_FIRST)
        if not place:
            return None
        _, owned_last, consumer = self._owned[place - 1]
        return consumer if first <= owned_last else None

    def unowned(self) -> list[Range]:
        """Return the ranges that no consumer has."""
        firsts = [0, *(last + 1 for _, last, _ in self._owned)]
        ends = [*(first for first, _, _ in self._owned), HASHES]
        return [(first, end - 1) for first, end in zip(firsts, ends, strict=True) if first < end]
