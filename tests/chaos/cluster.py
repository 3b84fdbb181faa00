"""The cluster under test, as scenarios see it. Each module in `forms` implements it.

A form only provides mechanisms. Waiting for readiness, firewall rules, damage to files and the
proof that a fault took effect are written once, on top of this interface.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from enum import Flag, StrEnum, auto
from pathlib import Path
from typing import Final, Protocol

SESSION_TIMEOUT_S: Final = 4.0
"""Every form gives this to bookies and brokers, and lets ZooKeeper grant it."""
BOOKIE_SETTINGS: Final = {
    "repair.lost_after_s": 10,
    "repair.check_interval_s": 1,
    "repair.audit_interval_s": 20,
    "repair.close_timeout_s": 10,
}
"""Every form sets these, so that repair happens within a scenario."""


class Role(StrEnum):
    ZOOKEEPER = "zookeeper"
    BOOKIE = "bookie"
    BROKER = "broker"


class Feature(Flag):
    """What a form can do beyond signals and changes to files."""

    NONE = 0
    FIREWALL = auto()
    """`Node.nft`; each node has an address of its own."""
    FULL_DISK = auto()
    """`Node.full_disk`."""
    HOOKS = auto()
    """The additions of `forms.processes`: proxies, fsync, clocks, new bookies, old releases."""


@dataclass(frozen=True, slots=True)
class Layout:
    """What a run starts. The numbers of nodes are per site."""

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
    """ZooKeeper must answer `srvr` here."""
    http_port: int
    data: Path
    """A bookie's data folder, where the runner can change it."""

    async def start(self, *options: str) -> None:
        """Start the stopped node, with more options for this start only. Does not wait until it
        is ready. Nothing else may restart a node."""

    async def kill(self) -> None:
        """SIGKILL, and wait for the exit."""

    async def terminate(self) -> None:
        """SIGTERM, and wait for the exit."""

    async def pause(self) -> None: ...

    async def resume(self) -> None: ...

    async def exit_status(self) -> int | None:
        """None while it runs or is paused."""

    async def log(self) -> str:
        """What it printed since its last start."""

    async def wipe(self) -> None:
        """Give the stopped bookie an empty disk."""

    async def nft(self, script: str) -> str:
        """Run `nft -f -` in the network namespace of the running or paused node, and return the
        output. Raises if nft fails."""

    def full_disk(self) -> AbstractAsyncContextManager[None]:
        """Leave no free byte on the running bookie's disk for the length of the block."""


class Cluster(Protocol):
    """One site."""

    name: str
    nodes: Sequence[Node]
    token: str
    """A superuser's token; empty without access control."""

    async def tool(self, *arguments: str) -> tuple[int, str]:
        """Run `magnetar ARGUMENTS` with this cluster's metadata, as for `fsck`. Returns the exit
        status and all output."""


class Form(Protocol):
    """The module `tests.chaos.forms.NAME`."""

    FEATURES: Feature

    def prepare(self) -> None:
        """Called once, before any thread or event loop. Raises SystemExit with what is missing."""

    def clusters(
        self, layout: Layout, folder: Path
    ) -> AbstractAsyncContextManager[Sequence[Cluster]]:
        """Initialize and start a cluster for each site; they reach each other. Leaving removes
        them, and leaves the nodes' logs in `folder`."""
