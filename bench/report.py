"""Formats benchmark results as JSON for bench/results, and as a table for the terminal."""

import json
import os
import platform
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

from bench.percentiles import Figures, medians
from magnetar import __version__
from server.local.process_cluster import ProcessCluster

PACKAGES = ("grpcio", "protobuf", "uvloop", "rocksdict", "crc32c", "kazoo")


@dataclass(frozen=True, slots=True)
class Target:
    """Bounds for a figure."""

    figure: str
    minimum: float | None = None
    maximum: float | None = None

    def met(self, value: float) -> bool:
        if self.minimum is not None and value < self.minimum:
            return False
        return self.maximum is None or value <= self.maximum

    @property
    def bound(self) -> str:
        return f"≤ {self.maximum:,.10g}" if self.minimum is None else f"≥ {self.minimum:,.10g}"


@dataclass(frozen=True, slots=True)
class Row:
    """One benchmark, shown as a row of the report."""

    name: str
    title: str
    measure: Callable[[ProcessCluster, bool], Figures] | None
    """Runs it on the shared cluster, and with fewer messages if the second argument is true."""
    targets: tuple[Target, ...]
    runs: int | None = None
    """The maximum number of runs, for benchmarks that take long or repeat internally."""


@dataclass(frozen=True, slots=True)
class Measured:
    """The runs of one benchmark."""

    row: Row
    magnetar: tuple[Figures, ...]
    failure: str = ""

    def value(self, target: Target) -> float | None:
        return medians(self.magnetar).get(target.figure)

    def verdict(self, target: Target) -> str:
        value = self.value(target)
        if value is None:
            return "not measured"
        return "yes" if target.met(value) else "no"


def machine() -> dict[str, Any]:
    """Return a description of the machine, the libraries and the settings."""
    versions = {}
    for package in PACKAGES:
        try:
            versions[package] = version(package)
        except PackageNotFoundError:
            versions[package] = "unknown"
    return {
        "release": __version__,
        "measured": datetime.now(UTC).isoformat(timespec="minutes"),
        "cores": os.cpu_count(),
        "load_before": round(os.getloadavg()[0], 2),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "packages": versions,
        "quorums": "ensemble 3, write 3, ack 2; synced before every acknowledgement",
        "batches": "128 KB at most, formed while others are under way",
    }


def as_json(measured: list[Measured], about: dict[str, Any], more: dict[str, Any]) -> str:
    rows = [
        {
            "row": one.row.name,
            "title": one.row.title,
            "targets": [
                {
                    "figure": target.figure, "bound": target.bound, "value": one.value(target),
                    "met": one.verdict(target),
                }
                for target in one.row.targets
            ],
            "magnetar": medians(one.magnetar),
            "magnetar_runs": list(one.magnetar),
            "failure": one.failure,
        }
        for one in measured
    ]  # fmt: skip
    return json.dumps({"about": about, "rows": rows, **more}, indent=2) + "\n"


def _figures(figures: Figures) -> str:
    return ", ".join(f"{name} {value:,.10g}" for name, value in figures.items()) or "–"


def as_markdown(measured: list[Measured], about: dict[str, Any]) -> str:
    lines = [
        "| benchmark | figure | value | target | met |",
        "|---|---|---:|---|---|",
    ]
    for one in measured:
        for target in one.row.targets:
            value = one.value(target)
            shown = "–" if value is None else f"{value:,.10g}"
            lines.append(
                f"| {one.row.title} | {target.figure} | {shown} | {target.bound} |"
                f" {one.verdict(target)} |"
            )
    lines += ["", "Medians of all figures:", "", "| benchmark | figures |", "|---|---|"]
    for one in measured:
        ours = one.failure or _figures(medians(one.magnetar))
        lines.append(f"| {one.row.title} | {ours} |")
    lines.append("")
    for name, entry in about.items():
        if isinstance(entry, dict):
            entry = ", ".join(f"{part} {text}" for part, text in entry.items())
        lines.append(f"- {name}: {entry}")
    return "\n".join(lines) + "\n"


def write(folder: Path, name: str, measured: list[Measured], more: dict[str, Any]) -> None:
    """Write the results to NAME.json in `folder`."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.json").write_text(as_json(measured, machine(), more))
