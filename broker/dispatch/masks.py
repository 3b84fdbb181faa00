"""Bitmaps over the messages of an entry."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from heapq import heapify, heappop, heappush

from magnetar.entry import indexes_of

SPARSE = 16
"""If at most one bit in this many is set, `set_bits` extracts the bits one by one."""


def set_bits(mask: int) -> Sequence[int]:
    """The indexes of the set bits, ascending."""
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


def in_order(masks: Iterable[int]) -> list[tuple[int, int]]:
    """Merge disjoint masks into message order, as (index of the mask, part of it). A mask is split
    wherever a message of another comes between."""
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
