"""Computes the SVG paths of the charts and of the picture of a topic's ledgers."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, NamedTuple, Protocol

from broker.protocols.http.console import formats
from broker.service.monitoring.history import INTERVAL_MS, BrokerSample
from ledger.distribution import write_set
from magnetar.ids import EntryId
from magnetar.quantity import size_text
from metadata.ledgers import Fragment, LedgerMetadata
from serverlib.histogram import quantiles_ms

WIDTH: Final = 600
HEIGHT: Final = 100
STRIPES: Final = 12
"""The number of entries that the picture of a fragment shows."""
MINUTES: Final = (5, 15, 60)
"""The time ranges that a page offers."""


class _Timed(Protocol):
    @property
    def time_ms(self) -> int: ...

    @property
    def is_incomplete(self) -> bool: ...


class Line(NamedTuple):
    label: str
    latest: str
    path: str


class Chart(NamedTuple):
    title: str
    top: str
    """The value at the upper edge. The lower edge is 0."""
    lines: tuple[Line, ...]
    period: str = ""
    """The time that each value covers, if it is not that of a moment."""
    incomplete: str = ""
    """The path of the areas in which some brokers or partitions are missing."""


@dataclass(frozen=True)
class Plot[Sample: _Timed]:
    """Samples on a time axis, from which several charts are drawn."""

    samples: Sequence[Sample]
    start_ms: int
    end_ms: int
    step_ms: int

    def chart(
        self,
        title: str,
        measures: Mapping[str, Callable[[Sample], float]],
        text: Callable[[float], str] = formats.number,
        unit: int = 1000,
    ) -> Chart:
        columns = {label: [*map(measure, self.samples)] for label, measure in measures.items()}
        known = [value for column in columns.values() for value in column if not math.isnan(value)]
        top = _round_up(max(known, default=0), unit)
        lines = tuple(
            Line(
                label=label,
                latest=text(column[-1]) if column and not math.isnan(column[-1]) else "–",
                path=self._path([value / top for value in column]),
            )
            for label, column in columns.items()
        )
        return Chart(title, text(top), lines, incomplete=self._incomplete_areas())

    def _x(self, time_ms: int) -> float:
        return (time_ms - self.start_ms) / (self.end_ms - self.start_ms) * WIDTH

    def _incomplete_areas(self) -> str:
        areas = []
        for is_incomplete, group in groupby(self.samples, lambda sample: sample.is_incomplete):
            if is_incomplete:
                run = [*group]
                left = max(self._x(run[0].time_ms - self.step_ms), 0)
                areas.append(f"M{left:.1f} 0H{self._x(run[-1].time_ms):.1f}V{HEIGHT}H{left:.1f}z")
        return "".join(areas)

    def rates(self, measures: Mapping[str, Callable[[Sample], float]]) -> Chart:
        chart = self.chart("Messages per second", measures)
        return chart._replace(period=f"averages over {self.step_ms / 1000:g} s")

    def _path(self, heights: Sequence[float]) -> str:
        """Connect the points, and leave a gap where a sample or its value is missing."""
        parts = []
        last_ms = -math.inf
        for sample, height in zip(self.samples, heights, strict=True):
            if not math.isnan(height):
                point = f"{self._x(sample.time_ms):.1f} {HEIGHT * (1 - height):.1f}"
                is_connected = sample.time_ms - last_ms <= 2 * self.step_ms
                parts.append(f"L{point}" if is_connected else f"M{point}h0")
                last_ms = sample.time_ms
        return "".join(parts)


def charts_of(samples: Sequence[BrokerSample], start_ms: int, end_ms: int) -> list[Chart]:
    shown = [sample for sample in samples if sample.time_ms >= start_ms]
    quantiles = {sample.time_ms: quantiles_ms(sample.publish_latencies) for sample in shown}
    plot = Plot(shown, start_ms, end_ms, INTERVAL_MS)

    def total(chart: Chart) -> Chart:
        if not shown or not shown[-1].is_incomplete:
            return chart
        lines = (line._replace(latest=f"at least {line.latest}") for line in chart.lines)
        return chart._replace(lines=tuple(lines))

    backlog = plot.chart("Backlog", {"messages": lambda sample: sample.backlog_messages})
    storage = plot.chart("Storage", {"stored": lambda one: one.storage_bytes}, size_text, unit=1024)
    return [
        plot.rates(
            {
                "published": lambda sample: sample.incoming_per_second,
                "delivered": lambda sample: sample.outgoing_per_second,
            }
        ),
        plot.chart(
            "Publish latency",
            {
                "p50": lambda sample: quantiles[sample.time_ms]["0.5"],
                "p99": lambda sample: quantiles[sample.time_ms]["0.99"],
            },
            lambda value: f"{formats.number(value)} ms",
        )._replace(period=f"percentiles over {INTERVAL_MS / 1000:g} s"),
        total(backlog),
        total(storage),
    ]


def _round_up(value: float, unit: int) -> float:
    """Return the next round number above `value`, where each prefix is `unit` times the last."""
    scale = unit ** max(int(math.log(max(value, 1), unit)), 0)
    steps = (digit * power for power in (1, 10, 100, 1000) for digit in (1, 2, 5))
    return float(next(step * scale for step in steps if step * scale >= value * 1.05))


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
