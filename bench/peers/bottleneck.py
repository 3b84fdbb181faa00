"""Reads from /proc how busy the cores, the disk and the clients are, and names a run's limit."""

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

BUSY: Final = 0.85
"""The share of the time from which a thread, the disk or all cores count as busy."""
IDLE_CHECK_S: Final = 0.25
IDLE_CHECKS: Final = 20
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


def idle_s() -> float:
    """Return how long the average core has been idle or has waited for a disk."""
    fields = Path("/proc/stat").read_text().split(maxsplit=6)
    return (int(fields[4]) + int(fields[5])) / TICKS_PER_S / (os.cpu_count() or 1)


def wait_until_idle() -> None:
    """Wait a few seconds at most while a system still frees the space of an earlier run."""
    for _ in range(IDLE_CHECKS):
        before_s = idle_s()
        time.sleep(IDLE_CHECK_S)
        if idle_s() - before_s > BUSY * IDLE_CHECK_S:
            return


def disk_busy_s(folder: Path) -> float:
    """Return how long the folder's disk has had a request, or 0 if it has no statistics."""
    device = folder.stat().st_dev
    path = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(path.read_text().split()[9]) / 1000 if path.exists() else 0.0


def threads_cpu_s(pids: Sequence[int]) -> dict[str, float]:
    """Return the CPU time of each thread of these processes."""
    times_s = {}
    for path in (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/stat")):
        with suppress(OSError):  # the thread has ended
            fields = path.read_text().rpartition(")")[2].split()
            times_s[path.parent.name] = (int(fields[11]) + int(fields[12])) / TICKS_PER_S
    return times_s


def limit_of(run: Mapping[str, float]) -> str:
    """Return what kept a run's rate from being higher.

    "waiting" means that nothing was busy: the processes waited for each other or for timers.
    """
    has_busy_cores = run["cores_busy"] >= BUSY
    uses_most = has_busy_cores and run["client_cpu_us"] > run["server_cpu_us"]
    if uses_most or run["client_thread_busy"] >= BUSY:
        return "client"
    if has_busy_cores or run["server_thread_busy"] >= BUSY:
        return "servers"
    return "disk" if run["disk_busy"] >= BUSY else "waiting"
