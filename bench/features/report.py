"""The medians of the runs as tables, with the largest gap first."""

from collections.abc import Sequence
from typing import Any, Final

from bench.features.trial import Row
from bench.percentiles import Figures, medians

CURRENT: Final = "current"
SLOWER: Final = 0.85
"""A row is marked if its rate is less than this share of the revision's."""
Runs = dict[str, dict[str, list[dict[str, Any]]]]
"""The figures or the failure of each run, by row and system."""


def _medians(runs: Runs, row: str | None, system: str | None) -> Figures:
    all_runs = runs.get(row or "", {}).get(system or "", [])
    return medians([run for run in all_runs if "failure" not in run])


def _ratio(above: Figures, below: Figures, figure: str = "per_s") -> float:
    return above[figure] / below[figure] if above and below.get(figure) else 0.0


def _cell(value: str | float) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}" if value else ""


def _table(head: Sequence[str], lines: Sequence[Sequence[Any]]) -> list[str]:
    """Format lines whose third cell is their gap."""
    by_gap = sorted(lines, key=lambda line: -line[2])
    cells = [head, ["---"] * len(head), *([*map(_cell, line)] for line in by_gap)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return [*(f"| {' | '.join(map(str.rjust, line, widths, strict=True))} |" for line in cells), ""]


def as_markdown(rows: Sequence[Row], runs: Runs, revision: str | None) -> str:
    lines, peer_lines = [], []
    for row in rows:
        if not (ours := _medians(runs, row.name, CURRENT)):
            continue
        gap = _ratio(_medians(runs, row.plain, CURRENT), ours)
        lines.append([row.name, row.plain or "", gap, *ours.values(), row.unit])
        if revision:
            old = _medians(runs, row.name, revision)
            rate = _ratio(ours, old)
            lines[-1] += rate, _ratio(ours, old, "server_us"), "SLOWER" * (0 < rate < SLOWER)
        if peer := _medians(runs, row.name, row.peer):
            pairs = [one[figure] for figure in ("per_s", "server_us") for one in (ours, peer)]
            peer_lines.append([row.name, row.peer, _ratio(peer, ours), *pairs])
    head = ["row", "plain path", "gap", "per second", "server µs", "client µs", "per"]
    text = _table(head + [f"rate / {revision}", "server µs / same", ""] * bool(revision), lines)
    if peer_lines:
        head = ["row", "peer", "gap", "per second", "peer's", "server µs", "peer's"]
        text += _table(head, peer_lines)
    for name, by_system in runs.items():
        for system, its_runs in by_system.items():
            failures = [run["failure"] for run in its_runs if "failure" in run]
            text += [f"{name} failed on {system}: {failure}" for failure in failures[:1]]
    return "\n".join(text)
