"""A heap of ordinals, to drop the state of acknowledged entries without scanning all of it."""

from __future__ import annotations

from collections.abc import Callable, Collection
from heapq import heapify, heappop, heappush

SPARE_ORDINALS = 64
"""Number of stale items tolerated in the heap, beyond twice the number of live entries."""


class OrdinalHeap:
    """A min-heap of the first ordinals of the entries in `remembered`.

    Entries that were removed from `remembered` are dropped lazily.
    """

    __slots__ = ("_order", "_remembered")

    def __init__(self, remembered: Collection[int]) -> None:
        self._remembered = remembered
        self._order: list[int] = []

    def add(self, first_ordinal: int) -> None:
        """Push an entry's first ordinal. Call this after adding the entry to `remembered`."""
        heappush(self._order, first_ordinal)
        if len(self._order) > 2 * len(self._remembered) + SPARE_ORDINALS:
            self._order = list(self._remembered)
            heapify(self._order)

    def forget_below(
        self, floor: int, length_of: Callable[[int], int], forget: Callable[[int], None]
    ) -> None:
        """Call `forget` for each entry whose messages are all below `floor`.

        `length_of` returns an entry's number of messages.
        """
        order = self._order
        while order and order[0] < floor:
            first = order[0]
            if first in self._remembered:
                if first + length_of(first) > floor:
                    return
                forget(first)
            heappop(order)

    def clear(self) -> None:
        self._order.clear()
