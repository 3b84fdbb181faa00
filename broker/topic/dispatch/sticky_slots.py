"""Assigns keys to consumers: each key hashes to one of 65,536 slots, and each slot has an owner.

All consumers own the same number of slots, give or take one. A new consumer takes slots from the
consumers that have the most. When a consumer leaves, its slots go to the consumers that have the
fewest. This moves as few keys as possible.
"""

from array import array
from collections.abc import Hashable
from zlib import crc32

SLOTS = 1 << 16
GOLDEN = 0x9E3779B1
"""2**32 divided by the golden ratio. Multiplying by it spreads the CRC32 values of similar keys."""


def slot_of(key: str) -> int:
    """Return the slot of a key. The result is stable across processes and releases."""
    return (crc32(key.encode()) * GOLDEN & 0xFFFFFFFF) >> 16


class StickySlots[C: Hashable]:
    """The assignment of slots to consumers.

    It uses 256 KiB while it has members. The cost of a join or leave is proportional to `SLOTS`
    divided by the number of members.
    """

    __slots__ = ("_by_size", "_free", "_members", "_numbers", "_owned", "_owner", "version")

    def __init__(self) -> None:
        self.version = 0
        """A counter that is incremented whenever slots change owners."""
        self._owner = array("H")
        self._members: list[C | None] = []
        self._free: list[int] = []
        self._numbers: dict[C, int] = {}
        self._owned: dict[int, array[int]] = {}
        self._by_size: dict[int, dict[int, None]] = {}

    def __len__(self) -> int:
        return len(self._numbers)

    def __contains__(self, consumer: C) -> bool:
        return consumer in self._numbers

    def owner(self, slot: int) -> C | None:
        """Return the slot's owner, or None if there are no members."""
        return self._members[self._owner[slot]] if self._numbers else None

    def owned_by(self, consumer: C) -> frozenset[int]:
        return frozenset(self._owned[self._numbers[consumer]])

    def join(self, consumer: C) -> None:
        """Assign a consumer its share of the slots, unless it is already a member."""
        if consumer in self._numbers:
            return
        self.version += 1
        number = self._free.pop() if self._free else len(self._members)
        if number == len(self._members):
            self._members.append(consumer)
        else:
            self._members[number] = consumer
        self._numbers[consumer] = number
        if len(self._numbers) == 1:
            self._owner = array("H", [number]) * SLOTS
            self._owned[number] = array("H", range(SLOTS))
        else:
            self._owned[number] = self._taken(SLOTS // len(self._numbers), number)
        self._by_size.setdefault(len(self._owned[number]), {})[number] = None

    def _taken(self, share: int, number: int) -> array[int]:
        taken = array("H")
        size = max(self._by_size)
        for _ in range(share):
            while size not in self._by_size:
                size -= 1
            slot = self._owned[self._resize(size, size - 1)].pop()
            self._owner[slot] = number
            taken.append(slot)
        return taken

    def _resize(self, size: int, new_size: int) -> int:
        """Pick a member with `size` slots, set its slot count to `new_size`, and return its id.

        If several members qualify, pick the member whose count has been unchanged the longest.
        """
        numbers = self._by_size[size]
        number = next(iter(numbers))
        del numbers[number]
        if not numbers:
            del self._by_size[size]
        self._by_size.setdefault(new_size, {})[number] = None
        return number

    def leave(self, consumer: C) -> None:
        """Give a consumer's slots to the other members. Do nothing if it is not a member."""
        number = self._numbers.pop(consumer, None)
        if number is None:
            return
        self.version += 1
        slots = self._owned.pop(number)
        numbers = self._by_size[len(slots)]
        del numbers[number]
        if not numbers:
            del self._by_size[len(slots)]
        self._members[number] = None
        self._free.append(number)
        if not self._numbers:
            self._owner = array("H")
            self._members.clear()
            self._free.clear()
            return
        size = min(self._by_size)
        for slot in slots:
            while size not in self._by_size:
                size += 1
            heir = self._resize(size, size + 1)
            self._owned[heir].append(slot)
            self._owner[slot] = heir
