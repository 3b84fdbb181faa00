"""Formats the runs of a comparison as JSON, Markdown tables and an SVG chart.

The first system is the one that the others are compared with. Each port is also compared with the
same port of the last release.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.peers.servers import System
from bench.peers.servers.magnetar import LAST_RELEASE, WITH_CLIENT
from bench.peers.workloads import WORKLOADS
from bench.report import machine

Results = dict[str, Any]

FIGURES: Final = {
    "messages_per_s": "Messages per second",
    "p50_ms": "Publish latency, p50, in ms",
    "p99_ms": "Publish latency, p99, in ms",
    "server_cpu_us": "CPU time of the servers per message, in µs",
    "broker_cpu_us": "Of that, the CPU time of Magnetar's broker, in µs",
    "client_cpu_us": "CPU time of the clients per message, in µs",
    "written_bytes": "Bytes written to files per message",
    "server_memory_mb": "Resident memory of the servers, in MB",
}
RELEASE_FIGURES: Final = {
    "server_cpu_us": "servers' CPU",
    "messages_per_s": "rate",
    "p50_ms": "p50",
    "p99_ms": "p99",
}
LABEL_WIDTH: Final = 190
PANEL_WIDTH: Final = LABEL_WIDTH + 186
BAR_HEIGHT: Final = 17


def new_results(systems: Sequence[System], seconds: float) -> Results:
    return {
        "about": machine() | {"seconds": seconds},
        "systems": {system.name: system.version for system in systems},
        "warm_up": {},
        "runs": [],
    }


def by_round(results: Results, workload: str, system: str, figure: str) -> dict[int, float]:
    return {
        run["round"]: run[figure]
        for run in results["runs"]
        if (run["workload"], run["system"]) == (workload, system) and figure in run
    }


def median_of(results: Results, workload: str, system: str, figure: str) -> float | None:
    values = by_round(results, workload, system, figure).values()
    return median(values) if values else None


def ratio(results: Results, workload: str, system: str, other: str, figure: str) -> float | None:
    """Return the median, over the rounds, of a system's figure divided by the other's."""
    ours = by_round(results, workload, system, figure)
    theirs = by_round(results, workload, other, figure)
    ratios = [value / theirs[number] for number, value in ours.items() if theirs.get(number)]
    return median(ratios) if ratios else None


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"


def table(results: Results, figure: str) -> str:
    """Return a table of medians. The ratio of the first system to each other is in parentheses."""
    first, *others = results["systems"]
    lines = [
        f"| workload | {' | '.join([first, *others])} |",
        "|---" + "|--:" * (1 + len(others)) + "|",
    ]
    for workload in dict.fromkeys(run["workload"] for run in results["runs"]):
        cells = []
        for system in (first, *others):
            value = median_of(results, workload, system, figure)
            share = None if system == first else ratio(results, workload, first, system, figure)
            shown = "–" if value is None else _number(value)
            cells.append(shown if share is None else f"{shown} ({share:.2f})")
        lines.append(f"| {WORKLOADS[workload].title} | {' | '.join(cells)} |")
    return "\n".join(lines)


def release_table(results: Results) -> str:
    """Return a table of each port's ratios to the last release, or "" if none ran in both."""
    lines = []
    for workload in dict.fromkeys(run["workload"] for run in results["runs"]):
        for suffix in WITH_CLIENT.values():
            ours, released = f"Magnetar{suffix}", f"Magnetar {LAST_RELEASE[0]}{suffix}"
            shares = [ratio(results, workload, ours, released, one) for one in RELEASE_FIGURES]
            if any(shares):
                cells = " | ".join("–" if one is None else f"{one:.2f}" for one in shares)
                lines.append(f"| {WORKLOADS[workload].title} | {ours} | {cells} |")
    head = f"| workload | system | {' | '.join(RELEASE_FIGURES.values())} |"
    rule = "|---|---" + "|--:" * len(RELEASE_FIGURES) + "|"
    return "\n".join([head, rule, *lines]) if lines else ""


def as_markdown(results: Results) -> str:
    tables = {title: table(results, figure) for figure, title in FIGURES.items()}
    tables["Ratios to the same port of the last release"] = release_table(results)
    return "\n".join(f"\n{title}\n\n{text}" for title, text in tables.items() if text)


def chart(results: Results) -> str:
    """Return an SVG image with a bar chart for each workload."""
    systems = [*results["systems"]]
    workloads = [*dict.fromkeys(run["workload"] for run in results["runs"])]
    height, parts = BAR_HEIGHT * len(systems) + 42, []
    for number, name in enumerate(workloads):
        paced = bool(WORKLOADS[name].rate)
        figure, unit = ("p99_ms", "p99 in ms, lower is better") if paced else ("messages_per_s", "")
        values = [median_of(results, name, system, figure) for system in systems]
        left, top = number % 3 * PANEL_WIDTH + 8, number // 3 * height + 44
        title = f"{WORKLOADS[name].title}{': ' + unit if unit else ''}"
        parts.append(f'<text x="{left}" y="{top}" font-weight="bold">{title}</text>')
        longest = max((value for value in values if value), default=1)
        for row, (system, value) in enumerate(zip(systems, values, strict=True)):
            y, width = top + 8 + row * BAR_HEIGHT, round((value or 0) / longest * 125)
            x, color = left + LABEL_WIDTH, "#9aa3ad" if row else "#5b3cc4"
            parts += [
                f'<text x="{left}" y="{y + 11}">{system}</text>',
                f'<rect x="{x}" y="{y}" width="{width}" height="13" fill="{color}"/>',
                f'<text x="{x + 4 + width}" y="{y + 11}">'
                f"{'–' if value is None else _number(value)}</text>",
            ]
    size = f'width="{3 * PANEL_WIDTH + 16}" height="{-(-len(workloads) // 3) * height + 28}"'
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" {size} style="font: 11px sans-serif">',
            f'<rect {size} fill="white"/>',
            '<text x="8" y="18" font-size="13">Messages per second, unless stated otherwise</text>',
            *parts,
            "</svg>\n",
        ]
    )


def write(path: Path, results: Results) -> None:
    """Write the results to `path`, with one run per line, and the chart beside it."""
    head = json.dumps({**results, "runs": []}, indent=2).removesuffix("[]\n}")
    runs = ",\n".join(f"    {json.dumps(run)}" for run in results["runs"])
    path.write_text(f"{head}[\n{runs}\n  ]\n}}\n")
    path.with_suffix(".svg").write_text(chart(results))
