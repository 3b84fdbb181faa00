"""Derives a server's default memory budget from the limit of its container or systemd unit."""

import mmap
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from server.control_groups import groups_of, read_or_empty

BUDGET_WITHOUT_LIMIT_BYTES: Final = 512 << 20
MIN_BUDGET_BYTES: Final = 32 << 20
BASE_BYTES: Final = 512 << 20
"""The part of a limit that is left for code, topics and connections."""
COPIES: Final = 3
"""The rest is divided by this, for copies of messages and for the allocator's free blocks."""
MIN_SHARE: Final = 8

_UNLIMITED_BYTES: Final = 1 << 60
"""Version 1 of control groups reports a number near 2**63 for a group without a limit."""


class _Limit(NamedTuple):
    size_bytes: int
    is_shared: bool


def default_memory_budget(root: Path = Path("/"), *, servers: int = 1) -> int:
    """Return the budget of a server whose `memory_budget_bytes` is not set.

    In a standalone, two `servers` share the limit. Only a limit of the process's own group can
    raise the budget, because other processes share the groups above it, and the machine.
    """
    limits = [*_limits(root)]
    if not limits:
        return BUDGET_WITHOUT_LIMIT_BYTES
    limit_bytes = min(limit.size_bytes for limit in limits)
    budget_bytes = max((limit_bytes - BASE_BYTES) // COPIES, limit_bytes // MIN_SHARE) // servers
    if all(limit.is_shared for limit in limits):
        budget_bytes = min(budget_bytes, BUDGET_WITHOUT_LIMIT_BYTES)
    return max(budget_bytes >> 20 << 20, MIN_BUDGET_BYTES)


def memory_limit(root: Path = Path("/")) -> int | None:
    """Return the lowest limit of this process's control group, those above it, and the machine."""
    return min((limit.size_bytes for limit in _limits(root)), default=None)


def resident_bytes() -> int:
    """Return the memory that this process uses, or 0 if the system does not report it."""
    pages = read_or_empty(Path("/proc/self/statm")).split()
    return int(pages[1]) * mmap.PAGESIZE if pages else 0


def _limits(root: Path) -> Iterator[_Limit]:
    if machine_kib := _field(root / "proc/meminfo", "MemTotal:"):
        yield _Limit(int(machine_kib) << 10, is_shared=True)
    for text, is_shared in _group_limits(root):
        if text.isdecimal() and int(text) < _UNLIMITED_BYTES:
            yield _Limit(int(text), is_shared)


def _group_limits(root: Path) -> Iterator[tuple[str, bool]]:
    """Yield the text of each limit of the control groups, and whether a higher group has it."""
    for folders, is_version_1 in groups_of("memory", root):
        names = ["memory.limit_in_bytes"] if is_version_1 else ["memory.max", "memory.high"]
        for folder in folders:
            for name in names:
                yield read_or_empty(folder / name), folder != folders[0]
        if is_version_1 and folders:  # it also reports the groups that a container cannot see
            yield _field(folders[0] / "memory.stat", "hierarchical_memory_limit"), True


def _field(file: Path, name: str) -> str:
    """Return the number after `name` in a file with one name on each line, or an empty string."""
    found = re.search(rf"^{name}\s+(\d+)", read_or_empty(file), re.MULTILINE)
    return found[1] if found else ""
