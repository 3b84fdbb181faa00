"""Throughput, latency and faults over one time axis, as SVG."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from html import escape
from math import ceil, log10
from statistics import median
from typing import Final

from tests.chaos.run import Result
from tests.chaos.workload.history import Event, Kind

LEFT, RIGHT, WIDTH = 120, 1080, 1100
PANEL, GAP, ROW = 140, 44, 16
POINTS: Final = 480
BLUE, ORANGE, RED = "#0072b2", "#e69f00", "#c0392b"
_LATENCY_TICKS: Final = ("1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s")


def latencies(events: Iterable[Event]) -> list[tuple[float, float]]:
    """Return the send time and the receipt latency of each confirmed message."""
    sent_s, found = {}, []
    for event in events:
        key = event.topic, event.message
        if event.kind is Kind.SENT:
            sent_s[key] = event.at_s
        elif event.kind is Kind.CONFIRMED:
            found.append((sent_s[key], event.at_s - sent_s[key]))
    return found


def _text(x: float, y: float, text: str, anchor: str = "end", colour: str = "#2b2b2b") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{text}</text>'


def _box(x: float, y: float, width: float, height: float, colour: str, hint: str = "") -> str:
    return (
        f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height}" fill="{colour}">'
        f"<title>{escape(hint)}</title></rect>"
    )


class _Chart:
    def __init__(self, result: Result) -> None:
        self._result = result
        self._step_s = ceil(result.seconds / POINTS)
        self._kinds = list(dict.fromkeys(fault.kind for fault in result.faults))
        self._faults_top = 3 * GAP + 2 * PANEL
        self.bottom = self._faults_top + ROW * len(self._kinds)

    def _x(self, at_s: float) -> float:
        return LEFT + (RIGHT - LEFT) * min(1, (at_s - self._result.start_s) / self._result.seconds)

    def _buckets(self, samples: Iterable[tuple[float, float]]) -> list[list[float]]:
        buckets: list[list[float]] = [[] for _ in range(self._result.seconds // self._step_s)]
        for at_s, value in samples:
            if 0 <= (index := int((at_s - self._result.start_s) // self._step_s)) < len(buckets):
                buckets[index].append(value)
        return buckets

    def _panel(
        self,
        top: int,
        title: str,
        ticks: Sequence[str],
        scale: Callable[[float], float],
        series: dict[str, list[float | None]],
    ) -> Iterator[str]:
        """Yield the SVG of one panel. `scale` maps a value to its share of the panel's height."""
        yield _text(LEFT, top - 10, title, "start")
        for index, tick in enumerate(ticks):
            y = top + PANEL * (1 - index / (len(ticks) - 1))
            yield _box(LEFT, y, RIGHT - LEFT, 0.5, "#bbb") + _text(LEFT - 8, y + 4, tick)
        for index, (name, values) in enumerate(series.items()):
            colour = (ORANGE, BLUE)[index]
            points = " ".join(
                f"{self._x(self._result.start_s + (bucket + 0.5) * self._step_s):.1f},"
                f"{top + PANEL * (1 - min(1, max(0, scale(value)))):.1f}"
                for bucket, value in enumerate(values)
                if value is not None
            )
            yield f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.2"/>'
            yield _text(RIGHT - 90 * index, top - 10, name, colour=colour)

    def scenarios(self) -> Iterator[str]:
        yield _text(LEFT - 8, self._faults_top - 8, "scenario")
        for index, played in enumerate(self._result.played):
            left, right = self._x(played.start_s), self._x(played.end_s)
            colour = "#fdd" if played.outcome == "FAILED" else ("#f2f2f2", "#fff")[index % 2]
            yield _box(left, GAP, right - left, self.bottom - GAP, colour, played.scenario.title)
            if right - left > 7 * len(played.scenario.key):
                yield _text((left + right) / 2, self._faults_top - 8, played.scenario.key, "middle")

    def throughput(self) -> Iterator[str]:
        series = {
            str(kind): [
                len(bucket) / self._step_s
                for bucket in self._buckets(
                    (event.at_s, 1) for event in self._result.events if event.kind is kind
                )
            ]
            for kind in (Kind.RECEIVED, Kind.CONFIRMED)
        }
        tick = 10 * max(1, ceil(max(map(max, series.values())) / 40))
        ticks = [f"{index * tick:,}" for index in range(5)]
        return self._panel(GAP, "Messages a second", ticks, lambda rate: rate / tick / 4, series)

    def latency(self) -> Iterator[str]:
        buckets = self._buckets(latencies(self._result.events))
        series = {
            name: [statistic(bucket) if bucket else None for bucket in buckets]
            for name, statistic in (("maximum", max), ("median", median))
        }
        return self._panel(
            2 * GAP + PANEL,
            "Publish latency, by time of sending",
            _LATENCY_TICKS,
            lambda wait_s: log10(wait_s * 1000) / (len(_LATENCY_TICKS) - 1),
            series,
        )

    def faults(self) -> Iterator[str]:
        tops = {kind: self._faults_top + ROW * row for row, kind in enumerate(self._kinds)}
        for kind, y in tops.items():
            yield _text(LEFT - 8, y + 11, kind) + _box(LEFT, y + 7, RIGHT - LEFT, 0.5, "#ddd")
        for fault in self._result.faults:
            left, right = self._x(fault.start_s), self._x(fault.end_s)
            hint = f"{' '.join(node.name for node in fault.nodes)}: {fault.proof}"
            yield _box(left, tops[fault.kind] + 2, max(1.5, right - left), ROW - 5, RED, hint)

    def time_axis(self) -> Iterator[str]:
        seconds = self._result.seconds
        step_s = next((one for one in (2, 10, 30, 60, 300, 900) if seconds / one <= 15), 3600)
        for at_s in range(0, seconds + 1, step_s):
            x = self._x(self._result.start_s + at_s)
            yield _box(x, self.bottom, 1, 5, "#2b2b2b")
            yield _text(x, self.bottom + 18, f"{at_s // 60}:{at_s % 60:02}", "middle")


def chart(result: Result) -> str:
    parts = _Chart(result)
    height = parts.bottom + 30
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}"'
            ' font-family="sans-serif" font-size="12">',
            _box(0, 0, WIDTH, height, "#fff"),
            *parts.scenarios(),
            *parts.throughput(),
            *parts.latency(),
            *parts.faults(),
            *parts.time_axis(),
            "</svg>",
        ]
    )
