"""Derives a server's default memory budget from the limit of its container or systemd unit."""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

BUDGET_WITHOUT_LIMIT_BYTES: Final = 512 << 20
MIN_BUDGET_BYTES: Final = 32 << 20
BASE_BYTES: Final = 512 << 20
"""The part of a limit that is left for code, topics and connections."""
COPIES: Final = 3
"""The rest is divided by this, for copies of messages and for the allocator's free blocks."""
MIN_SHARE: Final = 8

_UNLIMITED_BYTES: Final = 1 << 60
"""Version 1 of control groups reports a number near 2**63 for a group without a limit."""


def default_memory_budget(root: Path = Path("/"), *, servers: int = 1) -> int:
    """Return the budget of a server whose `memory_budget_bytes` is not set.

    In a standalone, two `servers` share the limit.
    """
    limit_bytes = memory_limit(root)
    if limit_bytes is None:
        return BUDGET_WITHOUT_LIMIT_BYTES
    budget_bytes = max((limit_bytes - BASE_BYTES) // COPIES, limit_bytes // MIN_SHARE)
    return max((budget_bytes // servers) >> 20 << 20, MIN_BUDGET_BYTES)


def memory_limit(root: Path = Path("/")) -> int | None:
    """Return the lowest memory limit of this process's control group and the groups above it."""
    texts = [_read(file) for file in _limit_files(root)]
    limits = [int(text) for text in texts if text.isdecimal()]
    return min((limit for limit in limits if limit < _UNLIMITED_BYTES), default=None)


def resident_bytes() -> int:
    """Return the memory that this process uses, or 0 if the system does not report it."""
    pages = _read(Path("/proc/self/statm")).split()
    return int(pages[1]) * mmap.PAGESIZE if pages else 0


def _limit_files(root: Path) -> Iterator[Path]:
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            mount = root / "sys/fs/cgroup"
            names = ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            mount = root / "sys/fs/cgroup/memory"
            names = ["memory.limit_in_bytes"]
        else:
            continue
        # A container may see the host's path, although its own group is mounted at the top.
        group = PurePosixPath(path.lstrip("/"))
        for folder in [group, *group.parents]:
            for name in names:
                yield mount / folder / name


def _read(file: Path) -> str:
    try:
        return file.read_text("utf-8", errors="surrogateescape").strip()
    except OSError:
        return ""
