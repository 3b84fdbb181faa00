"""Delays between attempts."""

from random import Random
from typing import Final

MAX_BACKOFF_MS: Final = 3_600_000
"""The longest delay between attempts that a client may configure."""


class Backoff:
    """Exponential backoff from `first_s` to `max_s`.

    For jitter, each delay is multiplied by a factor between 0.5 and 1 from `random`, if given.
    """

    def __init__(self, random: Random | None, first_s: float = 0.05, max_s: float = 1.0) -> None:
        self._random = random
        self._first_s = self._next_s = min(first_s, max_s)
        self._max_s = max_s

    def next_s(self) -> float:
        """Return the seconds to wait before the next attempt."""
        current = self._next_s
        self._next_s = min(current * 2, self._max_s)
        return current * self._random.uniform(0.5, 1.0) if self._random else current

    def reset(self) -> None:
        """Start again from the shortest delay."""
        self._next_s = self._first_s
