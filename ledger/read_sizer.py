"""Estimates how many entries of a striped ledger fit into one read.

Bookies that serve one range together cannot know where its byte limit is reached. So the reader
chooses the end of the range in advance, and drops what does not fit.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import sqrt
from typing import Final

DECAY: Final = 0.9
"""The weight that earlier entries keep at each read."""
MAX_GROWTH: Final = 16
"""A range has at most this many times the entries on which its estimate rests."""
MAX_DROPPED_SHARE: Final = 0.1
MAX_CREDIT_BYTES: Final = 4 << 20


@dataclass(slots=True)
class ReadSizer:
    """The sizes of the entries that were recently read from one ledger."""

    _entries: float = 0.0
    _size_bytes: float = 0.0
    _squares: float = 0.0
    _credit_bytes: float = 0.0

    def record(self, sizes: Sequence[int], received_bytes: int) -> None:
        """Count the entries that a read has returned, and the bytes that bookies sent for it."""
        size_bytes = sum(sizes)
        self._entries = DECAY * self._entries + len(sizes)
        self._size_bytes = DECAY * self._size_bytes + size_bytes
        self._squares = DECAY * self._squares + sum([size * size for size in sizes])
        earned_bytes = MAX_DROPPED_SHARE * size_bytes - (received_bytes - size_bytes)
        self._credit_bytes = min(self._credit_bytes + earned_bytes, MAX_CREDIT_BYTES)

    def fitting_entries(self, max_bytes: int) -> int:
        """Return how many entries very likely fit, or 0 while too much has been dropped."""
        if not self._entries or self._credit_bytes < 0 or max_bytes <= 0:
            return 0
        mean = max(self._size_bytes / self._entries, 1.0)
        variance = max(self._squares / self._entries - mean * mean, 0.0)
        # This solves n * mean + 2 * sqrt(n * variance) = max_bytes for the root of n.
        root = (sqrt(variance + mean * max_bytes) - sqrt(variance)) / mean
        return int(min(root * root, MAX_GROWTH * self._entries))
