"""ZooKeeper servers, bookies and brokers as child processes."""

import asyncio
import os
import shutil
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from server.local.commands import ROOT, magnetar
from server.local.ports import free_port
from tests.chaos.cluster import SESSION_TIMEOUT_S, Layout, Role
from tests.chaos.forms.local.node import LocalNode, execute, importing
from tests.chaos.probes import until_ready
from tests.chaos.waiting import require
from tests.releases import extract, missing_for_git
from tests.zookeeper_server import CLASS_PATH, TICK_MS, missing_for_zookeeper


def prepare_environment() -> None:
    if missing := missing_for_zookeeper():
        raise SystemExit(
            f"missing: {', '.join(missing)}; run scripts/system-packages and `make zookeeper`"
        )
    for name in list(os.environ):  # the developer's settings are for other clusters
        if name.startswith("MAGNETAR_") or name.lower().endswith("_proxy"):
            del os.environ[name]


class LocalCluster:
    """A `cluster.Cluster` that runs the code in `tree`."""

    token = ""

    def __init__(self, node_type: type[LocalNode], folder: Path, tree: Path) -> None:
        self.name = folder.name
        self.tree = tree
        self.nodes: list[LocalNode] = []
        self._node_type, self._folder = node_type, folder
        self._created: Counter[Role] = Counter()
        self._metadata = ""
        self._serves_kafka = False

    async def start(self, layout: Layout) -> None:
        self._serves_kafka = layout.sites > 1
        await self._start_zookeepers(layout.zookeepers)
        status, output = await self.tool("cluster", "init")
        require(status == 0, f"magnetar cluster init: {output}")
        for role in [Role.BOOKIE] * layout.bookies + [Role.BROKER] * layout.brokers:
            await self.add(role)

    def _create(self, role: Role) -> LocalNode:
        self._created[role] += 1
        node = self._node_type(f"{role}-{self._created[role]}", role, self._folder)
        node.tree = self.tree
        self.nodes.append(node)
        return node

    async def _start_zookeepers(self, count: int) -> None:
        servers = dict(enumerate((self._create(Role.ZOOKEEPER) for _ in range(count)), 1))
        peers = "".join(
            f"server.{number}={node.host}:{free_port()}:{free_port()}\n"
            for number, node in servers.items()
        )
        for number, node in servers.items():
            (node.data / "myid").write_text(f"{number}\n")
            (node.folder / "zoo.cfg").write_text(
                f"tickTime={TICK_MS}\ninitLimit=20\nsyncLimit=8\ndataDir={node.data}\n"
                f"clientPort={node.port}\nclientPortAddress={node.host}\nmaxClientCnxns=0\n"
                "admin.enableServer=false\n4lw.commands.whitelist=srvr\nforceSync=no\n"
                f"preAllocSize=1024\n{peers}"
            )
            node.arguments = [
                "-Xmx96m",
                "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1",
                "-XX:-UsePerfData",
                "-cp",
                CLASS_PATH,
                "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                str(node.folder / "zoo.cfg"),
            ]
            await node.start()
        hosts = ",".join(f"{node.host}:{node.port}" for node in servers.values())
        self._metadata = f"--metadata=zk://{hosts}/chaos"
        await until_ready(*servers.values())

    async def add(self, role: Role) -> LocalNode:
        """Start one more bookie or broker."""
        node = self._create(role)
        node.arguments = [
            role,
            self._metadata,
            f"--id={node.name}",
            f"--host={node.host}",
            "--access-control=off",
            f"--port={node.port}",
            f"--http-port={node.http_port}",
            f"--session-timeout-s={SESSION_TIMEOUT_S}",
        ]
        if role is Role.BOOKIE:
            node.arguments.append(f"--data={node.data}")
        elif self._serves_kafka:
            node.kafka_port = free_port()
            node.arguments.append(f"--kafka-port={node.kafka_port}")
        await node.start()
        return node

    async def tool(self, *arguments: str) -> tuple[int, str]:
        return await execute(magnetar(*arguments, self._metadata), importing(self.tree))

    async def stop(self) -> None:
        await asyncio.gather(*(node.kill() for node in self.nodes))


async def _install(commit: str, folder: Path) -> Path:
    missing = missing_for_git(commit)  # `make chaos` runs without pytest, so it cannot skip
    require(not missing, f"cannot read commit {commit} without {missing}")
    extract(commit, folder)
    installed = folder / "installed"
    projects = [str(one) for one in (folder, folder / "client") if any(one.glob("pyproject.toml"))]
    status, output = await execute(
        [
            sys.executable,
            "-m",
            "pip",
            "install",
            "--no-index",
            "--no-deps",
            "--no-build-isolation",
            f"--target={installed}",
            *projects,
        ]
    )
    require(status == 0, f"cannot build commit {commit}: {output}")
    return installed


@asynccontextmanager
async def local_clusters(
    node_type: type[LocalNode], layout: Layout, folder: Path
) -> AsyncIterator[list[LocalCluster]]:
    release = folder / "release"
    tree = await _install(layout.release, release) if layout.release else ROOT
    clusters = [
        LocalCluster(node_type, folder / f"site-{number + 1}", tree)
        for number in range(layout.sites)
    ]
    try:
        for cluster in clusters:
            await cluster.start(layout)
        yield clusters
    finally:
        for cluster in clusters:
            await cluster.stop()
        shutil.rmtree(release, ignore_errors=True)
