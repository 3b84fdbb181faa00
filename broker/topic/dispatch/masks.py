"""Helpers for masks. A mask is a bitmap in which bit i selects message i of a log entry."""

from collections.abc import Iterable, Sequence
from heapq import heapify, heappop, heappush

from magnetar.entry import indexes_of

SPARSE = 16
"""Density threshold: a bitmap is sparse if at most 1/`SPARSE` of its bits are set.

In a sparse bitmap, `set_bits` jumps from one set bit to the next instead of testing every bit.
"""


def set_bits(mask: int) -> Sequence[int]:
    """Return the indexes of the set bits, ascending."""
    count, length = mask.bit_count(), mask.bit_length()
    if count == length:
        return range(count)
    if count * SPARSE > length:
        return indexes_of(mask)
    found = []
    while mask:
        low = mask & -mask
        found.append(low.bit_length() - 1)
        mask ^= low
    return found


def by_rank(mask: int, selections: Iterable[int]) -> list[int]:
    """Return a part of `mask` per selection, in which bit i selects the i-th set bit."""
    first = (mask & -mask).bit_length() - 1
    if mask.bit_count() == mask.bit_length() - first:
        return [one << first for one in selections]
    indexes = set_bits(mask)
    return [sum(1 << indexes[rank] for rank in set_bits(one)) for one in selections]


def in_order(masks: Iterable[int]) -> list[tuple[int, int]]:
    """Split disjoint bitmaps into pieces that can be processed in message order.

    Return a list of (index in `masks`, piece of that bitmap). For example, `[0b101, 0b010]` gives
    `[(0, 0b001), (1, 0b010), (0, 0b100)]`.
    """
    heap = [(mask & -mask, place, mask) for place, mask in enumerate(masks) if mask]
    heapify(heap)
    runs = []
    while heap:
        _, place, mask = heappop(heap)
        run = mask & (heap[0][0] - 1) if heap else mask
        runs.append((place, run))
        if rest := mask ^ run:
            heappush(heap, (rest & -rest, place, rest))
    return runs
