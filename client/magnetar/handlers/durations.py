"""A histogram of the durations of handler calls. This module does no I/O."""

from bisect import bisect_left
from typing import Final

BOUNDS_S: Final = (0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0, 60.0, 300.0, 1800.0)


class Durations:
    """Counts calls by their duration, whether they succeeded or not."""

    __slots__ = ("counts", "sum_s")

    bounds_s: Final = BOUNDS_S
    """The inclusive upper bound of each bucket."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        """The calls in each bucket, not cumulative. The last bucket has no upper bound."""
        self.sum_s = 0.0

    def add(self, duration_s: float) -> None:
        self.counts[bisect_left(BOUNDS_S, duration_s)] += 1
        self.sum_s += duration_s
