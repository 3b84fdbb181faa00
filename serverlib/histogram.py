"""A histogram that is fast enough to update for every message.

An observation costs one bisection and two additions. By contrast, the histogram of
`prometheus_client` takes two locks and searches its buckets in Python.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Sequence
from typing import Final

# Both include the bounds of Pulsar's buckets, so that those can be derived exactly.
SECONDS: Final = (
    0.0002,
    0.0005,
    0.001,
    0.002,
    0.005,
    0.01,
    0.02,
    0.05,
    0.1,
    0.2,
    0.5,
    1.0,
    5.0,
    30.0,
    300.0,
)
BYTES: Final = (128, 512, 1 << 10, 2 << 10, 4 << 10, 16 << 10, 100 << 10, 1 << 20)

QUANTILES: Final = (0.5, 0.75, 0.95, 0.99, 0.999, 0.9999, 1.0)
MINUTE_S: Final = 60.0
SNAPSHOT_PAUSE_S: Final = 5.0


class Histogram:
    """Counts observations by bucket.

    `counts` is not cumulative, and its last element counts the values above all bounds.
    """

    __slots__ = ("_snapshots", "bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float], now_s: float) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0
        self._snapshots = deque([(now_s, self.counts[:])])

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    def observe_repeated(self, value: float, count: int) -> None:
        self.counts[bisect_left(self.bounds, value)] += count
        self.sum += value * count

    def observe_ages(self, now_ms: int, times_ms: Sequence[int], repeats: int = 1) -> None:
        """Observe the seconds since each of these ascending times. A future time counts as 0."""
        start = 0
        end = len(times_ms)
        while start < end and (age_ms := now_ms - times_ms[start]) > 0:
            bucket = bisect_left(self.bounds, age_ms / 1000)
            if times_ms[start] == times_ms[-1]:
                self.counts[bucket] += (end - start) * repeats
                self.sum += age_ms * (end - start) * repeats / 1000
                return
            below_ms = int(self.bounds[bucket - 1] * 1000) if bucket else 0
            stop = bisect_left(times_ms, now_ms - below_ms, start + 1)
            self.counts[bucket] += (stop - start) * repeats
            self.sum += (now_ms * (stop - start) - sum(times_ms[start:stop])) * repeats / 1000
            start = stop
        self.counts[0] += (end - start) * repeats

    def last_minute(self, now_s: float) -> list[float]:
        """Estimate how many observations fell into each bucket during the last minute.

        The estimate compares the current counts with counts that earlier calls saved.
        """
        snapshots = self._snapshots
        if now_s - snapshots[-1][0] >= SNAPSHOT_PAUSE_S:
            snapshots.append((now_s, self.counts[:]))
        while len(snapshots) > 1 and snapshots[1][0] <= now_s - MINUTE_S:
            snapshots.popleft()
        then_s, before = snapshots[0]
        share = MINUTE_S / max(now_s - then_s, MINUTE_S)
        return [(now - then) * share for now, then in zip(self.counts, before, strict=True)]


def quantiles_ms(counts: Sequence[float]) -> dict[str, float]:
    """Return latency quantiles in milliseconds, for the same percentiles as Pulsar and BookKeeper
    publish.

    The quantiles are interpolated from `counts`, which must come from a histogram with the bucket
    bounds `SECONDS`. If there are no observations, every quantile is NaN.
    """
    return {str(one): _quantile_s(counts, one * sum(counts)) * 1000 for one in QUANTILES}


def _quantile_s(counts: Sequence[float], rank: float) -> float:
    found = math.nan
    for low, high, count in zip((0, *SECONDS), (*SECONDS, SECONDS[-1]), counts, strict=False):
        if count and rank > 0:
            found = low + (high - low) * min(rank / count, 1)
            rank -= count
    return found
