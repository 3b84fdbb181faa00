"""The cluster under test, as scenarios see it. Each module in `forms` implements it.

A form only provides mechanisms. Waiting for readiness, firewall rules, damage to files and the
proof that a fault took effect are written once, on top of this interface.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from enum import Flag, StrEnum, auto
from pathlib import Path
from typing import Final, Protocol

SESSION_TIMEOUT_S: Final = 4.0
"""The session timeout that every form configures for bookies, brokers and ZooKeeper."""
BOOKIE_SETTINGS: Final = {
    "repair.lost_after_s": 10,
    "repair.check_interval_s": 1,
    "repair.audit_interval_s": 20,
    "repair.close_timeout_s": 10,
}
"""The bookie settings of every form, short enough for repair to happen within a scenario."""


class Role(StrEnum):
    ZOOKEEPER = "zookeeper"
    BOOKIE = "bookie"
    BROKER = "broker"


class Feature(Flag):
    """The kinds of faults that a form supports beyond signals and changes to files."""

    NONE = 0
    FIREWALL = auto()
    """The form supports `Node.nft`, and each node has its own address."""
    FULL_DISK = auto()
    """The form supports `Node.full_disk`."""
    HOOKS = auto()
    """The form supports proxies, fsync faults, clock jumps, new bookies and old releases."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The size of a run. The numbers of nodes are per site."""

    zookeepers: int = 3
    bookies: int = 4
    brokers: int = 2
    sites: int = 1
    release: str = ""
    """The commit that the servers run at first, if not this tree. Needs HOOKS."""


class Node(Protocol):
    """One server, hashable. The runner and all nodes reach it at `host`, an IPv4 address."""

    name: str
    """For a bookie or broker, its id in the cluster."""
    role: Role
    host: str
    port: int
    """The client port. ZooKeeper must respond to `srvr` on it."""
    http_port: int
    kafka_port: int
    """The port of Kafka's clients, which brokers open in runs with two sites. Needs HOOKS."""
    data: Path
    """A bookie's data folder, where the runner can change it."""

    async def start(self, *options: str) -> None:
        """Start the stopped node, with extra options for this start, without waiting for it.

        A form must never restart a node by itself.
        """

    async def kill(self) -> None:
        """Send SIGKILL and wait for the exit."""

    async def terminate(self) -> None:
        """Send SIGTERM and wait for the exit."""

    async def pause(self) -> None: ...

    async def resume(self) -> None: ...

    async def exit_status(self) -> int | None:
        """Return the exit status, or None while the node runs or is paused."""

    async def log(self) -> str:
        """Return the node's output since its last start."""

    async def wipe(self) -> None:
        """Give the stopped bookie an empty disk."""

    async def nft(self, script: str) -> str:
        """Run `nft -f -` in the node's network namespace, and return the output.

        The node may be running or paused. Raises Failure if nft fails.
        """

    def full_disk(self) -> AbstractAsyncContextManager[None]:
        """Keep the running bookie's disk completely full during the block."""


class Cluster(Protocol):
    """The servers of one site."""

    name: str
    nodes: Sequence[Node]
    token: str
    """A superuser's token; empty without access control."""

    async def tool(self, *arguments: str) -> tuple[int, str]:
        """Run `magnetar ARGUMENTS` on this cluster's metadata, and return its status and output."""


class Form(Protocol):
    """The interface of a module `tests.chaos.forms.NAME`."""

    FEATURES: Feature

    def prepare(self) -> None:
        """Check the prerequisites, or raise SystemExit. It runs before any thread or event loop."""

    def clusters(
        self, layout: Layout, folder: Path
    ) -> AbstractAsyncContextManager[Sequence[Cluster]]:
        """Start a cluster for each site, all of which can reach each other.

        The end of the block removes them and leaves the nodes' logs in `folder`.
        """
