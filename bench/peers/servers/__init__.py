"""Starts each system on loopback with three copies of every message, and creates its topics.

Each module has a context manager `running`, which takes a folder and yields its `System`s.
"""

import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from bench.many_topics import AS_SHIPPED
from server.local.ports import LOOPBACK
from server.local.processes import Child, ProcessFailed, start
from tests.zookeeper_server import ZooKeeperServer

START_LIMIT_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class System:
    """A running system. `client` is "magnetar", or the system whose Java client loads it."""

    name: str
    version: str
    client: str
    address: str
    pids: Sequence[int]
    topic: Callable[[str, int], AbstractContextManager[None]]
    """Creates a topic with this name and number of partitions, and deletes it afterwards."""
    needs_warm_up: bool = False
    environment: Mapping[str, str] = field(default_factory=dict)
    """The additional environment variables of the client processes."""
    broker_pids: Sequence[int] = ()
    """Those of `pids` that are Magnetar's brokers."""


def start_server(
    stack: ExitStack, log: Path, command: Sequence[str], variables: Mapping[str, str] | None = None
) -> Child:
    """Start a process that is killed when the stack closes."""
    child = start(log.stem, command, log, variables)
    stack.callback(child.kill)
    return child


def start_zookeeper(stack: ExitStack, folder: Path) -> ZooKeeperServer:
    """Start a ZooKeeper that syncs its log."""
    zookeeper = ZooKeeperServer(folder / "zookeeper", java_options=AS_SHIPPED)
    zookeeper.start()
    stack.callback(zookeeper.kill)
    return zookeeper


def run_tool(command: Sequence[str], variables: Mapping[str, str] | None = None) -> str:
    """Run a command and return its output. Raises ProcessFailed."""
    done = subprocess.run(
        command, env=variables, capture_output=True, text=True, timeout=600, check=False
    )
    if done.returncode:
        raise ProcessFailed(f"{command[0]} failed: {(done.stdout + done.stderr)[-2_000:]}")
    return done.stdout


def wait_for_port(child: Child, port: int) -> None:
    wait_until(child, lambda: socket.create_connection((LOOPBACK, port), 1).close())


def wait_until(child: Child, works: Callable[[], object]) -> None:
    """Call `works` until it no longer raises OSError. Raises ProcessFailed."""
    deadline_s = time.monotonic() + START_LIMIT_S
    while child.alive and time.monotonic() < deadline_s:
        with suppress(OSError):
            works()
            return
        time.sleep(0.2)
    raise ProcessFailed(f"{child.name} did not start: {child.log_end()}")


def write_properties(path: Path, values: Mapping[str, object]) -> str:
    path.write_text("".join(f"{key}={value}\n" for key, value in values.items()))
    return str(path)


def install_from_conda_forge(package: str, folder: Path) -> None:
    """Install a package into a folder of its own, unless that is done. This needs the network."""
    if (folder / "complete").exists():
        return
    if not shutil.which("micromamba"):
        raise ProcessFailed(f"micromamba is not installed, and {package} needs it; install it")
    run_tool(["micromamba", "create", "-y", "-p", str(folder), "-c", "conda-forge", package])
    (folder / "complete").touch()
