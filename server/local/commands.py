"""The command lines of the servers of a cluster on this machine."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from server.local.ports import LOOPBACK

ROOT: Final = Path(__file__).resolve().parents[2]
"""The folder that contains the server packages. In a checkout, this is its root."""
READY: Final = " ready on "

Role = Literal["zookeeper", "metadata", "bookie", "broker"]


def magnetar(*arguments: str) -> list[str]:
    """Return the command line that runs `magnetar ARGUMENTS` with this interpreter."""
    return [sys.executable, "-m", "magnetar", *arguments]


def tree_environment() -> dict[str, str]:
    """Return the environment that lets a child import this source tree, installed or not."""
    paths = [str(ROOT), str(ROOT / "client"), os.environ.get("PYTHONPATH", "")]
    return {"PYTHONPATH": os.pathsep.join(path for path in paths if path)}


@dataclass(frozen=True, slots=True)
class Server:
    """A server and its ports. `other_ports` has the keys `http`, `kafka` and so on."""

    name: str
    role: Role
    port: int
    other_ports: dict[str, int]

    @property
    def ports(self) -> list[int]:
        return [self.port, *self.other_ports.values()]

    @property
    def address(self) -> str:
        return f"{LOOPBACK}:{self.port}"

    @property
    def http_url(self) -> str:
        port = self.other_ports.get("http")
        return f"http://{LOOPBACK}:{port}" if port else ""

    @property
    def metadata_url(self) -> str:
        """The URL of this server, if it is a metadata store."""
        if self.role == "zookeeper":
            return f"zk://{self.address}/magnetar"
        return f"served://{self.address}"

    def command(self, folder: Path, metadata_url: str) -> list[str]:
        """Return the command line of any server but ZooKeeper. Its data goes under `folder`."""
        command = magnetar(self.role, "--port", str(self.port))
        if self.role != "metadata":
            command += ["--metadata", metadata_url, "--id", self.name]
        if self.role != "broker":
            command += ["--data", str(folder / self.name)]
        for protocol, port in self.other_ports.items():
            command += [f"--{protocol}-port", str(port)]
        return command
