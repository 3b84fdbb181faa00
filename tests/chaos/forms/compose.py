"""The containers of deploy/docker-compose.yml, broken through the engine's API.

An override file turns off restarts, closes the network to the outside, and gives each bookie a
small disk. The runner must be root on the engine's machine, to reach volumes and namespaces.
"""

import errno
import os
import shutil
import time
from asyncio import to_thread
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any, Final

import docker
import yaml
from docker.models.containers import Container

from server.configuration import variable
from tests.chaos.cluster import BOOKIE_SETTINGS, SESSION_TIMEOUT_S, Feature, Layout, Role
from tests.chaos.forms.local.node import execute
from tests.chaos.waiting import LIMIT_S, require
from tests.deploy.compose_file import COMPOSE, SERVICES
from tests.deploy.project import Project, build_images, engine_problem

FEATURES = Feature.FIREWALL | Feature.FULL_DISK
DISK_BYTES: Final = 1 << 30
PORTS: Final = {Role.ZOOKEEPER: 2181, Role.BOOKIE: 3181, Role.BROKER: 6650}
ZOOKEEPERS: Final = [name for name in SERVICES if name.startswith(Role.ZOOKEEPER)]


def prepare() -> None:
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.geteuid() or not shutil.which("nft"):
        raise SystemExit("this form needs root, and `apt-get install nftables`")
    if problem := engine_problem():
        raise SystemExit(problem)
    build_images()


def _override(layout: Layout, subnet: IPv4Network, options: Path) -> dict[str, Any]:
    def node(role: Role, count: int, settings: dict[str, Any], disks: list[str]) -> dict[str, Any]:
        command = " ".join(SERVICES[role]["entrypoint"])
        return {
            "scale": count,
            "restart": "no",
            "entrypoint": ["sh", "-c", f"exec {command} $$(cat /options/$$(uname -n))"],
            "volumes": [f"{options}:/options:ro", *disks],
            "environment": {
                variable(role, key): str(value)
                for key, value in {**settings, "session_timeout_s": SESSION_TIMEOUT_S}.items()
            },
        }

    numbers = range(1, layout.bookies + 1)
    disks = [f"bookie-{number}:/disks/{number}" for number in numbers]
    tmpfs = {"type": "tmpfs", "device": "tmpfs", "o": f"size={DISK_BYTES},uid=1000"}
    return {
        "services": {
            **{
                name: {"restart": "no", "command": ["-XX:TieredStopAtLevel=1"]}
                for name in ZOOKEEPERS
            },
            "bookie": node(Role.BOOKIE, layout.bookies, BOOKIE_SETTINGS, disks),
            "broker": node(Role.BROKER, layout.brokers, {}, []),
            "grpc": {"scale": 0},
            "http": {"scale": 0},
            # Also keeps the disks mounted while all bookies are down.
            "tools": {
                "image": SERVICES["initialize"]["image"],
                "entrypoint": ["sleep", "infinity"],
                "environment": SERVICES["initialize"]["environment"],
                "volumes": [*SERVICES["initialize"]["volumes"], *disks],
            },
        },
        "volumes": {f"bookie-{number}": {"driver_opts": tmpfs} for number in numbers},
        "networks": {"default": {"internal": True, "ipam": {"config": [{"subnet": str(subnet)}]}}},
    }


class ContainerNode:
    """A `cluster.Node` that runs in a container."""

    http_port = 8000

    def __init__(self, container: Container, service: str, host: str, options: Path) -> None:
        self.container, self.host = container, host
        self.role = Role(service.partition("-")[0])
        self.port = PORTS[self.role]
        self._number = container.labels["com.docker.compose.container-number"]
        self.name = service if self.role is Role.ZOOKEEPER else f"{service}-{self._number}"
        self._options = options / container.attrs["Config"]["Hostname"]
        self._options.touch()
        self._started_s = time.time()

    @property
    def data(self) -> Path:
        mounts = {one["Destination"]: one["Source"] for one in self.container.attrs["Mounts"]}
        return Path(mounts[f"/disks/{self._number}"])

    async def start(self, *options: str) -> None:
        self._options.write_text(" ".join(options))
        self._started_s = time.time()
        await to_thread(self.container.start)

    async def kill(self) -> None:
        await self._end("SIGKILL")

    async def terminate(self) -> None:
        await self._end("SIGTERM")

    async def _end(self, signal: str) -> None:
        if await self.exit_status() is None:
            await to_thread(self.container.kill, signal)
            await to_thread(self.container.wait, timeout=LIMIT_S)

    async def pause(self) -> None:
        await to_thread(self.container.pause)

    async def resume(self) -> None:
        await to_thread(self.container.unpause)

    async def _state(self) -> dict[str, Any]:
        await to_thread(self.container.reload)
        return self.container.attrs["State"]

    async def exit_status(self) -> int | None:
        state = await self._state()
        return None if state["Running"] else state["ExitCode"]

    async def log(self) -> str:
        printed = await to_thread(self.container.logs, since=self._started_s)
        return printed.decode(errors="replace")

    async def wipe(self) -> None:
        for entry in self.data.iterdir():
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()

    async def nft(self, script: str) -> str:
        namespace = f"--net=/proc/{(await self._state())['Pid']}/ns/net"
        status, output = await execute(["nsenter", namespace, "nft", "-f", "-"], script=script)
        require(status == 0, f"nft failed: {output}")
        return output

    @asynccontextmanager
    async def full_disk(self) -> AsyncIterator[None]:
        ballast = self.data / "ballast"
        try:
            await to_thread(ballast.write_bytes, bytes(DISK_BYTES))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
        yield
        ballast.unlink()


class ComposeCluster:
    """A `cluster.Cluster` that runs as a Compose project."""

    def __init__(self, engine: docker.DockerClient, folder: Path, layout: Layout) -> None:
        self.name, self.token = folder.name, ""
        self.nodes: list[ContainerNode] = []
        self._engine, self._folder, self._options = engine, folder, folder / "options"
        self._options.mkdir(parents=True)
        override = folder / "override.yml"
        self._project = Project(COMPOSE, override)
        self._subnet = self._free_subnet()
        override.write_text(yaml.safe_dump(_override(layout, self._subnet, self._options)))

    def _free_subnet(self) -> IPv4Network:
        network = self._engine.networks.create(self._project.name, internal=True)
        network.remove()
        return IPv4Network(network.attrs["IPAM"]["Config"][0]["Subnet"])

    def _containers(self, service: str) -> list[Container]:
        found = self._engine.containers.list(
            all=True,
            filters={
                "label": [
                    f"com.docker.compose.project={self._project.name}",
                    f"com.docker.compose.service={service}",
                ]
            },
        )
        return sorted(found, key=lambda container: container.name)

    def start(self) -> None:
        """Start all containers with fixed addresses, which Compose cannot assign to replicas."""
        for service in (*ZOOKEEPERS, "bookie", "broker"):
            self._project.compose("up", "--no-start", "--no-deps", service)
            network = self._engine.networks.get(f"{self._project.name}_default")
            for container in self._containers(service):
                host = str(self._subnet[100 + len(self.nodes)])
                network.disconnect(container)
                network.connect(container, ipv4_address=host, aliases=[service, container.short_id])
                self.nodes.append(ContainerNode(container, service, host, self._options))
        self._project.compose("up", "--detach", "--no-recreate")
        self.token = self._project.token("tools")

    async def tool(self, *arguments: str) -> tuple[int, str]:
        [tools] = await to_thread(self._containers, "tools")
        status, output = await to_thread(
            tools.exec_run,
            ["magnetar", *arguments, "--metadata-credentials=/secrets/metadata.login"],
        )
        return status, output.decode()

    def remove(self) -> None:
        try:
            for node in self.nodes:
                log = node.container.logs(timestamps=node.role is Role.ZOOKEEPER)
                (self._folder / f"{node.name}.log").write_bytes(log)
                node.container.remove(force=True)
        finally:
            self._project.remove()


@asynccontextmanager
async def clusters(layout: Layout, folder: Path) -> AsyncIterator[list[ComposeCluster]]:
    require(
        (layout.sites, layout.zookeepers) == (1, len(ZOOKEEPERS)),
        "the compose file has one site with three ZooKeepers; use FORM=processes",
    )
    with closing(docker.from_env(timeout=int(LIMIT_S))) as engine:
        cluster = ComposeCluster(engine, folder / "site-1", layout)
        try:
            cluster.start()
            yield [cluster]
        finally:
            cluster.remove()
