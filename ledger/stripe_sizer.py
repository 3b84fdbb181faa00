"""Chooses how many consecutive entries of a striped ledger share a write set (R3).

A long stripe allows large groups and reads. A short one spreads the adds in flight over the whole
ensemble. The length is fixed for a ledger, so a log starts a new one if its entries change a lot.
"""

from typing import Final

from magnetar.runtime.clock import Clock

STRIPE_BYTES: Final = 256 << 10
SAMPLE_BYTES: Final = 4 << 20
MIN_SAMPLE_ENTRIES: Final = 32
MAX_SAMPLE_ENTRIES: Final = 2_048
MISFIT_FACTOR: Final = 4
"""A ledger ends early if its stripes are this many times too long or too short."""
MIN_PAUSE_S: Final = 5.0
MAX_PAUSE_S: Final = 600.0
"""The time between such rollovers doubles up to this, so that uneven traffic causes few."""


class StripeSizer:
    """Follows the mean size of one log's entries."""

    __slots__ = (
        "_clock",
        "_entries",
        "_max_entries",
        "_next_roll_s",
        "_pause_s",
        "_size_bytes",
        "stripe_entries",
    )

    def __init__(self, clock: Clock, max_entries: int) -> None:
        self._clock = clock
        self._max_entries = max_entries
        self._entries = 0
        self._size_bytes = 0
        self._next_roll_s = float("-inf")
        self._pause_s = MIN_PAUSE_S
        self.stripe_entries = max_entries
        """The length of the stripes for the next ledger."""

    def record(self, entries: int, size_bytes: int) -> bool:
        """Count written entries, and return whether `stripe_entries` was calculated again."""
        self._entries += entries
        self._size_bytes += size_bytes
        needed = MIN_SAMPLE_ENTRIES if self._size_bytes >= SAMPLE_BYTES else MAX_SAMPLE_ENTRIES
        if self._entries < needed:
            return False
        fitting = round(STRIPE_BYTES * self._entries / max(self._size_bytes, 1))
        self.stripe_entries = max(1, min(fitting, self._max_entries))
        self._entries = 0
        self._size_bytes = 0
        return True

    def claim_rollover(self, stripe_entries: int) -> bool:
        """Return whether a ledger with such stripes should end now, and if so, start the pause."""
        shorter, longer = sorted((stripe_entries, self.stripe_entries))
        now_s = self._clock.monotonic_s()
        if longer < MISFIT_FACTOR * shorter or now_s < self._next_roll_s:
            return False
        self._next_roll_s = now_s + self._pause_s
        self._pause_s = min(2 * self._pause_s, MAX_PAUSE_S)
        return True
