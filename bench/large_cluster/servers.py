"""Runs ZooKeeper, bookies and brokers on the data in a folder, and asks them for figures."""

import asyncio
import json
import os
import signal
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.many_topics import AS_SHIPPED
from server.local.commands import tree_environment
from server.local.process_cluster import ProcessCluster
from tests.zookeeper_server import ZooKeeperServer

REPORT_LIMIT_S: Final = 120


def cpu_s_of(pid: int) -> float:
    """Return a process's CPU time, from Linux's clock for it."""
    return time.clock_gettime(~pid << 3 | 2)


@dataclass(frozen=True, slots=True)
class Servers:
    zookeeper: ZooKeeperServer
    cluster: ProcessCluster

    async def report_of(self, broker: str) -> dict[str, Any]:
        """Return what the probe in a broker has measured."""
        child = self.cluster.children[broker]
        path = self.cluster.directory / f"{child.pid}.json"
        child.signal(signal.SIGUSR2)
        async with asyncio.timeout(REPORT_LIMIT_S):
            while not path.exists():
                await asyncio.sleep(0.05)
        report: dict[str, Any] = json.loads(path.read_text())
        path.unlink()
        return report

    def cpu_s(self) -> float:
        """Return the CPU time of all running servers."""
        children = self.cluster.children.values()
        pids = [self.zookeeper.pid, *(child.pid for child in children if child.alive)]
        return sum(map(cpu_s_of, pids))

    def kill_all(self) -> None:
        for child in self.cluster.children.values():
            child.kill()
        self.zookeeper.kill()


@contextmanager
def running(
    folder: Path, *, bookies: int, brokers: int, environment: Mapping[str, str]
) -> Iterator[Servers]:
    """Start the servers, and kill them at the end."""
    zookeeper = ZooKeeperServer(folder / "zookeeper", java_options=AS_SHIPPED)
    paths = [str(Path(__file__).with_name("probe")), tree_environment()["PYTHONPATH"]]
    (folder / "backups").mkdir(parents=True, exist_ok=True)
    cluster = ProcessCluster(
        folder,
        bookies=bookies,
        brokers=brokers,
        metadata_url=f"zk://{zookeeper.address}/old",
        environment={
            "PYTHONPATH": os.pathsep.join(paths),
            "PROBE_FOLDER": str(folder),
            **environment,
        },
        broker_options=["--backup-store", str(folder / "backups")],
    )
    servers = Servers(zookeeper, cluster)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # or ZooKeeper would stay
    try:
        zookeeper.start()
        cluster.start()
        yield servers
    finally:
        servers.kill_all()
