"""The parts of the log whose messages with QoS 0 a lagging session is not owed."""

from bisect import bisect_right
from typing import Final

MAX_BOUNDS: Final = 128
"""Beyond it, the oldest range is forgotten. Its messages are then delivered, which MQTT allows."""

Skipped = tuple[int, ...]
"""The start and end ordinals of the offline periods, in turn. A current period has no end."""


def is_skipped(bounds: Skipped, ordinal: int) -> bool:
    return bisect_right(bounds, ordinal) % 2 == 1


def with_bound(bounds: Skipped, ordinal: int) -> Skipped:
    """Return the ranges with a new one that begins at this ordinal, or the open one ended there."""
    return (*bounds[2 * (len(bounds) >= MAX_BOUNDS) :], ordinal)


def from_ordinal(bounds: Skipped, ordinal: int) -> Skipped:
    """Return the ranges that end after this ordinal."""
    return bounds[bisect_right(bounds, ordinal) // 2 * 2 :]
