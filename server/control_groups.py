"""Finds the Linux control groups of this process, which hold its limits on memory and CPU."""

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple


class Groups(NamedTuple):
    folders: list[Path]
    """The folder of the process's own group, and then those of the groups above it."""
    is_version_1: bool


def groups_of(controller: str, root: Path) -> Iterator[Groups]:
    """Yield the groups of each hierarchy that may have this controller, such as "memory"."""
    for line in read_or_empty(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if controllers and controller not in controllers.split(","):
            continue
        mount = root / "sys/fs/cgroup" / (controller if controllers else "")
        # A container may see the host's path, although its own group is mounted at the top.
        group = PurePosixPath(path.lstrip("/"))
        folders = [mount / one for one in (group, *group.parents) if os.path.isdir(mount / one)]
        yield Groups(folders, is_version_1=bool(controllers))


def read_or_empty(file: Path) -> str:
    try:
        return file.read_text("utf-8", errors="surrogateescape").strip()
    except OSError:
        return ""
