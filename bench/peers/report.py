"""Formats the runs of a comparison as JSON and as Markdown tables.

Only systems with the same client are compared. The first of them is compared with the others.
"""

import json
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median, mode
from typing import Any, Final

from bench.peers.bottleneck import limit_of
from bench.peers.servers import System
from bench.peers.workloads import WORKLOADS
from bench.percentiles import latencies_ms

Results = dict[str, Any]

MIN_P99_SAMPLES: Final = 30_000
FIGURES: Final = {
    "messages_per_s": "Messages per second",
    "server_cpu_us": "CPU time of the servers per message, in µs",
    "broker_cpu_us": "Of that, the CPU time of Magnetar's broker, in µs",
    "client_cpu_us": "CPU time of the clients per message, in µs",
    "confirmation_p50_ms": "Median time from the send to its confirmation, in ms",
    "written_bytes": "Bytes written to files per message",
    "server_memory_mb": "Resident memory of the servers, in MB",
}
LATENCIES: Final = {
    "producer": "Latency from the send to its confirmation: p50 and p99 of all rounds, in ms",
    "consumer": "Latency from the send to the consumer: p50 and p99 of all rounds, in ms",
}
ABSENT: Final = "–"


def new_results(systems: Sequence[System], about: dict[str, Any]) -> Results:
    return {
        "about": about,
        "systems": {
            system.name: {"version": system.version, "client": system.client} for system in systems
        },
        "warm_up": {},
        "latencies": [],
        "runs": [],
    }


def percentiles(latencies_ns: Sequence[int]) -> dict[str, float]:
    """Return the number of samples, their p50, and their p99 if there are enough for one."""
    found = latencies_ms([latency_ns / 1e9 for latency_ns in latencies_ns])
    names = ["p50_ms", "p99_ms"] if len(latencies_ns) >= MIN_P99_SAMPLES else ["p50_ms"]
    return {"samples": len(latencies_ns), **{name: found[name] for name in names}}


def _rows_of(rows: Sequence[dict[str, Any]], workload: str, system: str) -> list[dict[str, Any]]:
    return [row for row in rows if (row["workload"], row["system"]) == (workload, system)]


def by_round(results: Results, workload: str, system: str, figure: str) -> dict[int, float]:
    runs = _rows_of(results["runs"], workload, system)
    return {run["round"]: run[figure] for run in runs if figure in run}


def ratio(results: Results, workload: str, system: str, other: str, figure: str) -> float | None:
    """Return a system's median divided by the other's, so that it agrees with the two figures."""
    ours = by_round(results, workload, system, figure).values()
    theirs = by_round(results, workload, other, figure).values()
    if not (ours and theirs and median(theirs)):
        return None
    return median(ours) / median(theirs)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"


def _median_cell(results: Results, figure: str, first: str, workload: str, system: str) -> str:
    """Return the median. The ratio of the first system to this one is in parentheses."""
    if not (values := by_round(results, workload, system, figure).values()):
        return ABSENT
    share = None if system == first else ratio(results, workload, first, system, figure)
    return _number(median(values)) + ("" if share is None else f" ({share:.2f})")


def _limit_cell(results: Results, workload: str, system: str) -> str:
    runs = [run for run in _rows_of(results["runs"], workload, system) if "failure" not in run]
    if not runs or WORKLOADS[workload].rate:
        return ABSENT
    cores_busy = median(run["cores_busy"] for run in runs)
    return f"{mode(map(limit_of, runs))} ({cores_busy:.0%})"


def _latency_cell(results: Results, role: str, workload: str, system: str) -> str:
    for row in _rows_of(results["latencies"], workload, system):
        if row["role"] == role:
            p99 = _number(row["p99_ms"]) if "p99_ms" in row else "too few samples"
            return f"{_number(row['p50_ms'])}, {p99}"
    return ABSENT


def _table(results: Results, systems: Sequence[str], cell: Callable[[str, str], str]) -> str:
    """Return a table with a row for each workload that has a value, or "" if none has."""
    lines = []
    for workload in dict.fromkeys(run["workload"] for run in results["runs"]):
        cells = [cell(workload, system) for system in systems]
        if set(cells) != {ABSENT}:
            lines.append(f"| {WORKLOADS[workload].title} | {' | '.join(cells)} |")
    head = [f"| workload | {' | '.join(systems)} |", "|---" + "|--:" * len(systems) + "|"]
    return "\n".join([*head, *lines]) if lines else ""


def as_markdown(results: Results) -> str:
    by_client: dict[str, list[str]] = {}
    for name, about in results["systems"].items():
        by_client.setdefault(about["client"], []).append(name)
    parts = []
    for systems in by_client.values():
        cells: dict[str, Callable[[str, str], str]] = {}
        for figure, title in FIGURES.items():
            cells[title] = partial(_median_cell, results, figure, systems[0])
        cells["What limits the rate, and how busy the cores are"] = partial(_limit_cell, results)
        for role, title in LATENCIES.items():
            cells[title] = partial(_latency_cell, results, role)
        for title, cell in cells.items():
            if table := _table(results, systems, cell):
                parts.append(f"\n{title}\n\n{table}")
    return "\n".join(parts)


def write(path: Path, results: Results) -> None:
    """Write the results as JSON, with one run per line."""
    lists = ("latencies", "runs")
    head = json.dumps({name: results[name] for name in results if name not in lists}, indent=2)
    parts = [head.removesuffix("\n}")]
    for name in lists:
        rows = ",".join(f"\n    {json.dumps(row)}" for row in results[name])
        parts.append(f'  "{name}": [{rows}\n  ]')
    path.write_text(",\n".join(parts) + "\n}\n")
