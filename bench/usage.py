"""The processor time and the memory that a process has used."""

import time
from pathlib import Path


def processor_s(pid: int) -> float:
    """Return the processor time that a process has used, or 0 if it no longer exists."""
    try:
        # This is the clock of `clock_getcpuclockid`. /proc counts only hundredths of a second.
        return time.clock_gettime((~pid << 3) | 2)
    except OSError:
        return 0.0


def peak_mb(pid: int) -> float:
    """Return the highest resident memory that a process has had."""
    status = Path(f"/proc/{pid}/status").read_text()
    return round(int(status.split("VmHWM:")[1].split()[0]) / 1024, 1)
