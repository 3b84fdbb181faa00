"""Maps keys to ordinals in 32 bytes per key, whatever the length of the keys."""

import struct
from array import array
from hashlib import blake2b
from typing import Final

ABSENT: Final = -1
_HALVES: Final = struct.Struct("<qq").unpack


class KeyTable:
    """A hash table with linear probing that stores a 128-bit hash in place of each key.

    `salt` has up to 16 bytes. It keeps producers from choosing keys that need long probes.
    """

    __slots__ = ("_highs", "_lows", "_ordinals", "_salted", "room")

    def __init__(self, keys: int, salt: bytes) -> None:
        slots = keys + keys // 3 + 1
        self._ordinals = array("q", [ABSENT]) * slots
        self._lows = array("q", [0]) * slots
        self._highs = array("q", [0]) * slots
        self._salted = blake2b(digest_size=16, salt=salt).copy
        self.room = keys
        """The number of keys that may still be added."""

    def _find(self, key: bytes) -> tuple[int, int, int]:
        digest = self._salted()
        digest.update(key)
        low, high = _HALVES(digest.digest())
        ordinals, lows = self._ordinals, self._lows
        slots = len(ordinals)
        slot = low % slots
        while ordinals[slot] != ABSENT and (lows[slot] != low or self._highs[slot] != high):
            slot = (slot + 1) % slots
        return slot, low, high

    def put(self, key: bytes, ordinal: int) -> int:
        """Store a key's ordinal, and return the previous one or ABSENT. There must be room."""
        slot, low, high = self._find(key)
        previous = self._ordinals[slot]
        if previous == ABSENT:
            assert self.room > 0
            self.room -= 1
            self._lows[slot], self._highs[slot] = low, high
        self._ordinals[slot] = ordinal
        return previous

    def get(self, key: bytes) -> int:
        """Return a key's ordinal, or ABSENT."""
        return self._ordinals[self._find(key)[0]]

    def __contains__(self, key: bytes) -> bool:
        return self._ordinals[self._find(key)[0]] != ABSENT
