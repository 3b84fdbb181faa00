"""Starts the baseline's processes and runs one measurement on them."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal, Self

from bench.children import collect_figures
from bench.percentiles import Figures
from server.local.commands import tree_environment
from server.local.ports import free_port
from server.local.processes import Child, start

BOOKIES: Final = 3


@dataclass(frozen=True, slots=True)
class Load:
    """The producer's workload.

    For `saturate`, `first` is the message count and `second` the size in bytes. For `paced`,
    `first` is the rate of 1 KB messages per second and `second` the duration in seconds.
    """

    kind: Literal["saturate", "paced"]
    first: int
    second: int
    consume: bool = True

    @property
    def messages(self) -> int:
        return self.first if self.kind == "saturate" else self.first * self.second


LOADS: Final = {
    "1 KB": Load("saturate", 300_000, 1024),
    "100 B": Load("saturate", 2_000_000, 100),
    "100 KB, publish only": Load("saturate", 8_000, 102_400, consume=False),
    "1 KB at 1,000/s": Load("paced", 1_000, 10),
    "1 KB at 20,000/s": Load("paced", 20_000, 10),
}


class BaselineCluster:
    """Three bookies and a broker, as child processes."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._port = free_port()
        self._children: list[Child] = []

    def _start(self, name: str, role: str, port: int, argument: str) -> Child:
        command = [sys.executable, "-m", "bench.baseline", "--role", role, str(port), argument]
        child = start(name, command, self._directory / f"{name}.log", tree_environment())
        self._children.append(child)
        return child

    def start(self) -> None:
        """Start all servers and wait until they are ready, or raise ProcessFailed."""
        try:
            ports = [free_port() for _ in range(BOOKIES)]
            for number, port in enumerate(ports):
                data = str(self._directory / f"baseline-{number}")
                self._start(f"baseline-bookie-{number}", "bookie", port, data)
            for child in self._children:
                child.wait_until_ready("ready")
            listed = ",".join(map(str, ports))
            broker = self._start("baseline-broker", "broker", self._port, listed)
            broker.wait_until_ready("ready")
        except BaseException:
            self.stop()
            raise

    def consumer(self, count: int) -> Child:
        """Start a process that consumes `count` new messages, and wait until it is ready."""
        child = self._start("baseline-consumer", "consume", self._port, str(count))
        child.wait_until_ready("ready")
        return child

    def producer(self, load: Load) -> Child:
        argument = f"{load.kind},{load.first},{load.second}"
        return self._start("baseline-producer", "load", self._port, argument)

    def stop(self) -> None:
        for child in self._children:
            child.kill()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def measured(directory: Path, load: Load) -> Figures:
    """Run a load on a new baseline cluster and return its figures."""
    with BaselineCluster(directory) as cluster:
        consumer = cluster.consumer(load.messages) if load.consume else None
        return collect_figures(cluster.producer(load), consumer, load.messages)
