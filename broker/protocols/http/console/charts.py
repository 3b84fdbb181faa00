"""Computes the SVG paths of the overview's charts and of the picture of a topic's ledgers."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from broker.protocols.http.console import formats
from broker.service.monitoring.history import INTERVAL_MS, BrokerSample
from ledger.distribution import write_set
from magnetar.ids import EntryId
from metadata.ledgers import Fragment, LedgerMetadata
from serverlib.histogram import quantiles_ms

WIDTH: Final = 600
HEIGHT: Final = 100
STRIPES: Final = 12
"""The number of entries that the picture of a fragment shows."""

Measure = Callable[[BrokerSample], float]


class Line(NamedTuple):
    label: str
    latest: str
    path: str


class Chart(NamedTuple):
    title: str
    top: str
    """The value at the upper edge. The lower edge is 0."""
    lines: tuple[Line, ...]


def charts_of(samples: Sequence[BrokerSample], start_ms: int, end_ms: int) -> list[Chart]:
    shown = [one for one in samples if one.time_ms >= start_ms]
    quantiles = {one.time_ms: quantiles_ms(one.publish_latencies) for one in shown}

    def chart(title: str, text: Callable[[float], str], unit: int, **measures: Measure) -> Chart:
        values = {label: [measure(one) for one in shown] for label, measure in measures.items()}
        known = [one for each in values.values() for one in each if not math.isnan(one)]
        top = _round_up(max(known, default=0), unit)
        lines = tuple(
            Line(
                label,
                text(each[-1]) if each and not math.isnan(each[-1]) else "–",
                _path(shown, [one / top for one in each], start_ms, end_ms),
            )
            for label, each in values.items()
        )
        return Chart(title, text(top), lines)

    return [
        chart(
            "Messages per second",
            formats.number,
            1000,
            published=lambda one: one.incoming_per_second,
            delivered=lambda one: one.outgoing_per_second,
        ),
        chart(
            "Publish latency",
            lambda value: f"{formats.number(value)} ms",
            1000,
            p50=lambda one: quantiles[one.time_ms]["0.5"],
            p99=lambda one: quantiles[one.time_ms]["0.99"],
        ),
        chart("Backlog", formats.number, 1000, messages=lambda one: one.backlog_messages),
        chart("Storage", formats.size, 1024, stored=lambda one: one.storage_bytes),
    ]


def _round_up(value: float, unit: int) -> float:
    """Return the next round number above `value`, where each prefix is `unit` times the last."""
    scale = unit ** max(int(math.log(max(value, 1), unit)), 0)
    steps = (digit * power for power in (1, 10, 100, 1000) for digit in (1, 2, 5))
    return float(next(step * scale for step in steps if step * scale >= value * 1.05))


def _path(
    samples: Sequence[BrokerSample], heights: Sequence[float], start_ms: int, end_ms: int
) -> str:
    """Connect the points, and leave a gap where a sample or its value is missing."""
    parts, last_ms = [], -math.inf
    for sample, height in zip(samples, heights, strict=True):
        if not math.isnan(height):
            x = (sample.time_ms - start_ms) / (end_ms - start_ms) * WIDTH
            point = f"{x:.1f} {HEIGHT * (1 - height):.1f}"
            parts.append(
                f"L{point}" if sample.time_ms - last_ms <= 2 * INTERVAL_MS else f"M{point}h0"
            )
            last_ms = sample.time_ms
    return "".join(parts)


def stripes_of(ledger: LedgerMetadata, fragment: Fragment, entries: int) -> dict[str, str]:
    """Return a path for each bookie, with a bar for each of the first stripes that it holds."""
    paths: dict[str, str] = dict.fromkeys(fragment.ensemble, "")
    first = fragment.first_entry
    length = ledger.stripe_entries
    starts = range(first - first % length, first + entries, length) if entries > 0 else range(0)
    for number, start in enumerate(starts[:STRIPES]):
        for slot in write_set(EntryId(start), ledger.ensemble_size, ledger.write_quorum, length):
            paths[fragment.ensemble[slot]] += f"M{number * 8 + 3} 0v16"
    return paths
