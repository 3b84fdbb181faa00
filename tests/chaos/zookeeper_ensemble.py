"""Three real ZooKeeper servers on loopback, any one of which may die."""

import socket
import time
from pathlib import Path
from typing import Final

from server.local.ports import LOOPBACK, free_port
from server.local.processes import Child, ProcessFailed, start, stop
from tests.zookeeper_server import CLASS_PATH

SERVERS: Final = 3
TICK_MS: Final = 500
START_LIMIT_S: Final = 60.0
STATUS_LIMIT_S: Final = 5.0


class ZooKeeperEnsemble:
    """Server processes by name: `zookeeper-1` to `zookeeper-3`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._client_ports = [free_port() for _ in range(SERVERS)]
        self._peer_ports = [(free_port(), free_port()) for _ in range(SERVERS)]
        self.children: dict[str, Child] = {}
        self._started: list[Child] = []

    @property
    def hosts(self) -> str:
        return ",".join(f"{LOOPBACK}:{port}" for port in self._client_ports)

    def start(self) -> None:
        """Start all servers and wait until they have a leader, or raise ProcessFailed."""
        try:
            for number in range(SERVERS):
                self._start(number)
            self._await(range(SERVERS))
        except BaseException:
            self.stop()
            raise

    def _start(self, number: int) -> None:
        folder = self._directory / f"zookeeper-{number + 1}"
        (folder / "data").mkdir(parents=True, exist_ok=True)
        (folder / "data/myid").write_text(f"{number + 1}\n")
        peers = "".join(
            f"server.{peer + 1}={LOOPBACK}:{ports[0]}:{ports[1]}\n"
            for peer, ports in enumerate(self._peer_ports)
        )
        configuration = folder / "zoo.cfg"
        configuration.write_text(
            f"tickTime={TICK_MS}\ninitLimit=20\nsyncLimit=4\ndataDir={folder / 'data'}\n"
            f"clientPort={self._client_ports[number]}\nclientPortAddress={LOOPBACK}\n"
            f"admin.enableServer=false\n4lw.commands.whitelist=srvr\nmaxClientCnxns=0\n{peers}"
        )
        command = [
            "java", "-Xmx96m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
            "-Dzookeeper.forceSync=no", "-cp", f"{folder}:{CLASS_PATH}",
            "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(configuration),
        ]  # fmt: skip
        name = f"zookeeper-{number + 1}"
        self.children[name] = start(name, command, folder / "log")
        self._started.append(self.children[name])

    def _status(self, name: str) -> dict[str, str]:
        """Return what the server reports about itself, which is nothing while it does not serve."""
        port = self._client_ports[int(name.rpartition("-")[2]) - 1]
        try:
            with socket.create_connection((LOOPBACK, port), timeout=STATUS_LIMIT_S) as link:
                link.sendall(b"srvr")
                response = link.makefile().read()
        except OSError:
            return {}
        return dict(line.split(": ", 1) for line in response.splitlines() if ": " in line)

    def mode(self, name: str) -> str:
        """Return `leader` or `follower`, or an empty string while the server does not serve."""
        return self._status(name).get("Mode", "")

    def node_count(self) -> int:
        return max(int(self._status(name).get("Node count", 0)) for name in self.children)

    def named(self, mode: str) -> str:
        """Return the name of a server in this mode, or raise StopIteration."""
        return next(name for name in self.children if self.mode(name) == mode)

    def _await(self, numbers: range) -> None:
        deadline_s = time.monotonic() + START_LIMIT_S
        for number in numbers:
            child = self.children[f"zookeeper-{number + 1}"]
            while not self.mode(child.name):
                if time.monotonic() > deadline_s or not child.alive:
                    raise ProcessFailed(f"{child.name} does not serve: {child.log_end()}")
                time.sleep(0.05)

    def kill(self, name: str) -> None:
        self.children[name].kill()

    def restart(self, name: str) -> None:
        """Start a killed server again on its data and port."""
        number = int(name.rpartition("-")[2]) - 1
        self._start(number)
        self._await(range(number, number + 1))

    def stop(self) -> None:
        stop(self._started, limit_s=0)
