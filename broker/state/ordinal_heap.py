"""A heap of ordinals, to drop the state of acknowledged entries without scanning all of it."""

from __future__ import annotations

from collections.abc import Callable, Collection
from heapq import heapify, heappop, heappush

SPARE_ORDINALS = 64
"""The heap is rebuilt when it exceeds twice the number of live entries by this much."""


class OrdinalHeap:
    """The first ordinals of the entries in `remembered`, and of some that were forgotten since."""

    __slots__ = ("_order", "_remembered")

    def __init__(self, remembered: Collection[int]) -> None:
        self._remembered = remembered
        self._order: list[int] = []

    def add(self, first_ordinal: int) -> None:
        """Call after adding an entry to `remembered`."""
        heappush(self._order, first_ordinal)
        if len(self._order) > 2 * len(self._remembered) + SPARE_ORDINALS:
            self._order = list(self._remembered)
            heapify(self._order)

    def forget_below(
        self, floor: int, length_of: Callable[[int], int], forget: Callable[[int], None]
    ) -> None:
        """Forget entries that end at or below `floor`; `length_of` counts an entry's messages."""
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
