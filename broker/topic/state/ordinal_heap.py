"""A heap of log entries by offset, used to find acknowledged entries without a full scan."""

from collections.abc import Callable, Collection
from heapq import heapify, heappop, heappush

SPARE_ORDINALS = 64
"""The heap size up to which stale items are never removed.

An item is stale if the caller no longer tracks its log entry. The heap is rebuilt once its size
exceeds `SPARE_ORDINALS + 2 * live entries`.
"""


class OrdinalHeap:
    """A min-heap of log entries, each identified by the offset of its first message.

    The caller owns `remembered`, the collection of entries that are still live. An entry removed
    from that collection is dropped from the heap lazily.
    """

    __slots__ = ("_order", "_remembered")

    def __init__(self, remembered: Collection[int]) -> None:
        self._remembered = remembered
        self._order: list[int] = []

    def add(self, first_ordinal: int) -> None:
        """Push a log entry, given by the offset of its first message.

        Call this after adding the entry to the `remembered` collection.
        """
        heappush(self._order, first_ordinal)
        if len(self._order) > 2 * len(self._remembered) + SPARE_ORDINALS:
            self._order = list(self._remembered)
            heapify(self._order)

    def forget_below(
        self, floor: int, length_of: Callable[[int], int], forget: Callable[[int], None]
    ) -> None:
        """Call `forget` for each log entry whose messages are all before the offset `floor`.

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
