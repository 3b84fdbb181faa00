"""Limits the memory and CPU of child processes, with Linux's control groups of version 1 or 2.

All groups are below this process's own, so the limits on this process still apply to them.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

PERIOD_US: Final = 50_000
"""A process that has used its share waits for the next period."""


class LimitsUnavailable(Exception):
    """This process cannot create control groups."""


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LimitsUnavailable(
            f"cannot set up a control group: {error}; with cgroup v1 run this as root, and with v2"
            " under `systemd-run --user --scope -p Delegate=yes`"
        ) from error


class ControlGroups(ExitStack):
    """Removes its groups when it is closed. Their processes must have ended by then."""

    def __init__(self, root: Path = Path("/")) -> None:
        super().__init__()
        self._mount = root / "sys/fs/cgroup"
        self._is_v2 = (self._mount / "cgroup.controllers").exists()
        self._parents: dict[str, Path] = {}
        with _explained():
            for line in (root / "proc/self/cgroup").read_text().splitlines():
                _, controllers, path = line.split(":", 2)
                for controller in controllers.split(","):
                    top = self._mount / controller
                    own = top / path.lstrip("/")
                    # A container may see the host's path, with its own group mounted at the top.
                    self._parents[controller] = own if own.exists() else top

    def with_memory_limit(self, name: str, limit_bytes: int, command: Sequence[str]) -> list[str]:
        """Return a command that enters a group without swap, and then becomes `command`."""
        with _explained():
            group = self._group("memory", name)
            limit = group / ("memory.max" if self._is_v2 else "memory.limit_in_bytes")
            limit.write_text(str(limit_bytes))
            swap = group / ("memory.swap.max" if self._is_v2 else "memory.swappiness")
            if swap.exists():
                swap.write_text("0")
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs"), *command]

    def limit_cpu(self, name: str, pid: int, cores: float | None) -> None:
        """Give a running process this share of a core. None lifts the limit."""
        quota_us = round((cores or 0) * PERIOD_US)
        with _explained():
            group = self._group("cpu", name)
            if self._is_v2:
                (group / "cpu.max").write_text(f"{quota_us or 'max'} {PERIOD_US}")
            else:
                (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
                (group / "cpu.cfs_quota_us").write_text(str(quota_us or -1))
            (group / "cgroup.procs").write_text(str(pid))

    def _group(self, controller: str, name: str) -> Path:
        parent = self._parents.get("" if self._is_v2 else controller)
        if parent is None:
            raise FileNotFoundError(f"the {controller} controller is not mounted")
        if self._is_v2:
            self._enable(parent, controller)
        return self._child(parent, name)

    def _child(self, parent: Path, name: str) -> Path:
        group = parent / f"magnetar-bench-{os.getpid()}-{name}"
        if not group.exists():
            group.mkdir()
            self.callback(group.rmdir)
        return group

    def check(self, controllers: Sequence[str]) -> None:
        """Raise LimitsUnavailable unless these can be used. Call it before starting any child."""
        with _explained():
            for controller in controllers:
                self._group(controller, "runner")

    def _enable(self, parent: Path, controller: str) -> None:
        """Move this process to a child, since in v2 only an empty group passes controllers on."""
        enabled = parent / "cgroup.subtree_control"
        before = enabled.read_text().split()
        if controller in before:
            return
        if not before:
            (self._child(parent, "runner") / "cgroup.procs").write_text(str(os.getpid()))
            self.callback((parent / "cgroup.procs").write_text, str(os.getpid()))
        enabled.write_text(f"+{controller}")
        self.callback(enabled.write_text, f"-{controller}")
