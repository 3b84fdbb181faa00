"""A cluster with ZooKeeper and default settings, whose servers get limits on memory and CPU."""

import asyncio
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from bench.limited.control_groups import ControlGroups
from bench.peers.servers import start_zookeeper
from bench.percentiles import Figures
from bench.usage import processor_s
from server.local.commands import READY, ROOT
from server.local.process_cluster import ProcessCluster

RECYCLE_S: Final = 0.25
KEPT_BYTES: Final = 4 << 20
READY_LIMIT_S: Final = 120
"""Servers start while the load keeps the machine busy."""


class LimitedCluster(ProcessCluster):
    def __init__(
        self, folder: Path, groups: ControlGroups, broker_memory_bytes: int, **options: Any
    ) -> None:
        super().__init__(folder, brokers=1, **options)
        self.groups = groups
        self._broker_memory_bytes = broker_memory_bytes

    def _launch(self, name: str, command: Sequence[str]) -> None:
        if self._broker_memory_bytes and name in self.broker_names:
            command = self.groups.with_memory_limit(name, self._broker_memory_bytes, command)
        super()._launch(name, command)

    def _await(self, names: Sequence[str]) -> None:
        for name in names:
            self.children[name].wait_until_ready(READY, READY_LIMIT_S)

    def limit_cpu(self, names: Sequence[str], cores: float | None) -> None:
        """Give each of these servers this share of a core. None lifts the limit."""
        for name in names:
            self.groups.limit_cpu(name, self.children[name].pid, cores)

    def cpu_s(self) -> Figures:
        """Return the CPU time of each server, and of this process as `clients`."""
        servers = {name: processor_s(child.pid) for name, child in self.children.items()}
        return servers | {"clients": processor_s(os.getpid())}

    async def recycle_page_cache(self) -> None:
        """Keep dropping the bookies' logs from the page cache, so that writes reuse those pages.

        In a virtual machine, a write to a page that was long unused can cost five times as much.
        """
        while True:
            await asyncio.sleep(RECYCLE_S)
            for path in self.directory.glob("bookie-*/log/*"):
                with suppress(OSError), path.open("rb") as file:
                    # The end of the file may still be written.
                    if (size_bytes := path.stat().st_size - KEPT_BYTES) > 0:
                        os.posix_fadvise(file.fileno(), 0, size_bytes, os.POSIX_FADV_DONTNEED)

    def ended(self) -> list[str]:
        """Return a sentence about each server that no longer runs."""
        return [
            f"{child.name} exited with status {child.process.returncode}"
            for child in self.children.values()
            if not child.alive
        ]

    def kill_all(self) -> None:
        for child in self.children.values():
            child.kill()


@contextmanager
def running(name: str, *, broker_memory_bytes: int = 0, **options: Any) -> Iterator[LimitedCluster]:
    """Run one broker and three bookies. Afterwards only their logs stay, in `build/bench/NAME`."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # or the groups would stay
    with ExitStack() as stack:
        groups = stack.enter_context(ControlGroups())
        groups.check(["cpu", "memory"] if broker_memory_bytes else ["cpu"])
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="magnetar-bench-")))
        stack.callback(_keep_logs, folder, ROOT / "build" / "bench" / name)
        url = f"zk://{start_zookeeper(stack, folder).address}/bench"
        cluster = LimitedCluster(folder, groups, broker_memory_bytes, metadata_url=url, **options)
        stack.callback(cluster.kill_all)
        cluster.start()
        yield cluster


def _keep_logs(folder: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for log in folder.glob("*.log"):
        shutil.copy(log, target)
