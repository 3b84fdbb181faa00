"""Samples the resources that a cluster uses, and checks that they level off."""

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from statistics import median

MAX_GROWTH = {"memory": 1.1, "descriptors": 1.25, "nodes": 1.25, "disk": 1.25}
"""From the median of the run's middle third to that of its last. All but memory go up and down."""


def descriptors(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def size_mb(*folders: Path) -> float:
    size_bytes = 0
    for folder in folders:
        for parent, _, names in os.walk(folder):
            for name in names:
                with suppress(FileNotFoundError):
                    size_bytes += Path(parent, name).stat().st_size
    return round(size_bytes / 1e6, 1)


class Usage:
    """Series of samples. The first word of a series' name is a key of `MAX_GROWTH`."""

    def __init__(self) -> None:
        self._series: dict[str, list[float]] = defaultdict(list)

    def add(self, sample: dict[str, float]) -> None:
        for name, value in sample.items():
            self._series[name].append(value)

    def thirds(self) -> dict[str, list[float]]:
        """Return the median of each third of each series."""
        return {
            name: [
                round(median(one[len(one) * n // 3 : len(one) * (n + 1) // 3]), 1) for n in range(3)
            ]
            for name, one in self._series.items()
        }

    def growing(self) -> list[str]:
        return [
            name
            for name, (_, middle, last) in self.thirds().items()
            if last > middle * MAX_GROWTH[name.split()[0]]
        ]
