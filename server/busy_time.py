"""Measures for how long a server could not have done more work.

A server uses one core at most. It has less if its container has a CPU limit, or if other processes
compete for the machine.
"""

import time
from collections.abc import Callable, Iterator
from pathlib import Path

from server.control_groups import groups_of, read_or_empty


class BusyTime:
    """Create and call it in the thread of the event loop."""

    def __init__(
        self, root: Path = Path("/"), cpu_s: Callable[[], float] = time.process_time
    ) -> None:
        self._root = root
        self._read_cpu_s = cpu_s
        self._cpu_s = cpu_s()
        self._runnable_s = self._read_runnable_s()
        self._total_s = 0.0

    def total_s(self) -> float:
        """Return a total that grows by a second per second while the server is saturated."""
        cpu_s = self._read_cpu_s()
        runnable_s = self._read_runnable_s()
        cores = min([1.0, *_core_limits(self._root)])
        self._total_s += max((cpu_s - self._cpu_s) / cores, runnable_s - self._runnable_s)
        self._cpu_s = cpu_s
        self._runnable_s = runnable_s
        return self._total_s

    def _read_runnable_s(self) -> float:
        """Return how long this thread has run or waited for a core, or 0 if that is unknown."""
        times_ns = read_or_empty(self._root / "proc/thread-self/schedstat").split()[:2]
        return sum(int(one) for one in times_ns if one.isdecimal()) / 1e9


def _core_limits(root: Path) -> Iterator[float]:
    for folders, is_version_1 in groups_of("cpu", root):
        names = ["cpu.cfs_quota_us", "cpu.cfs_period_us"] if is_version_1 else ["cpu.max"]
        for folder in folders:
            quota, _, period = " ".join(read_or_empty(folder / x) for x in names).partition(" ")
            if quota.isdecimal() and period.isdecimal() and int(quota) and int(period):
                yield int(quota) / int(period)
