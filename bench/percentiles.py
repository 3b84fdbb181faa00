"""Percentiles and medians of measured values."""

from collections.abc import Sequence
from statistics import median

Figures = dict[str, float]
"""Measured values by name. A name ends with its unit, as in `p50_ms`."""

PERCENTILES = (50.0, 99.0, 99.9)


def latencies_ms(latencies_s: Sequence[float]) -> Figures:
    """Return `p50_ms`, `p99_ms`, `p99.9_ms` and `max_ms` of latencies given in seconds."""
    if not latencies_s:
        raise ValueError("no latency was measured")
    ordered = sorted(latencies_s)
    last = len(ordered) - 1
    figures = {
        f"p{percent:g}_ms": round(ordered[min(last, int(len(ordered) * percent / 100))] * 1e3, 2)
        for percent in PERCENTILES
    }
    figures["max_ms"] = round(ordered[-1] * 1e3, 2)
    return figures


def medians(runs: Sequence[Figures]) -> Figures:
    """Return the median of each figure, over the runs that have it."""
    names = dict.fromkeys(name for run in runs for name in run)
    return {name: median(run[name] for run in runs if name in run) for name in names}
