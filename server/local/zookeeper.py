"""Finds Java and ZooKeeper's jars, and configures one server on the loopback interface."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from magnetar.errors import NotSupported
from magnetar.runtime.file_sync import make_folder
from server.local import download
from server.local.ports import LOOPBACK

DEBIAN_JARS: Final = Path("/usr/share/java")
SILENCE_LIMIT_S: Final = 3
"""How long the repository may stay silent. It is short, because the embedded store also works."""
RUN_LIMIT_S: Final = 60
_JAVA_OPTIONS: Final = ("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


@dataclass(frozen=True, slots=True)
class ZooKeeper:
    """An installation of ZooKeeper that runs on this machine."""

    java: str
    class_path: str
    description: str

    def configure(self, data: Path, port: int) -> list[str]:
        """Write a server's configuration into its data folder, and return its command line."""
        make_folder(data)
        settings = {
            "dataDir": json.dumps(str(data))[1:-1],  # Java's properties have the escapes of JSON
            "clientPort": port,
            "clientPortAddress": LOOPBACK,
            "admin.enableServer": "false",
            "tickTime": 500,
            "maxClientCnxns": 0,
            "preAllocSize": 4096,
            "autopurge.purgeInterval": 1,
            "4lw.commands.whitelist": "srvr",
        }
        file = data / "zoo.cfg"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return [self.java, *_JAVA_OPTIONS, "-cp", self.class_path, main, str(file)]


def find_zookeeper(cache: Path, say: Callable[[str], None]) -> ZooKeeper:
    """Return ZooKeeper, downloading it into `cache` if needed. NotSupported says why it cannot."""
    home = os.environ.get("JAVA_HOME")
    java = (home and shutil.which(Path(home, "bin", "java"))) or shutil.which("java")
    if not java:
        raise NotSupported("there is no `java` in PATH or JAVA_HOME")
    jars = _jars(cache, say)
    names = ("zookeeper.jar", "slf4j-simple.jar") if jars == DEBIAN_JARS else ("*",)
    class_path = os.pathsep.join(str(jars / name) for name in names)
    printed = _output_of(
        [str(java), "-cp", class_path, "org.apache.zookeeper.version.VersionInfoMain"],
        failure=f"{java} cannot run the jars in {jars}",
    )
    version = re.search(r" \d+\.\d+\.\d+", printed)
    description = f"ZooKeeper{version[0] if version else ''} from {jars}"
    return ZooKeeper(os.path.abspath(java), class_path, description)


def _jars(cache: Path, say: Callable[[str], None]) -> Path:
    if named := os.environ.get("ZOOKEEPER_JARS"):
        return Path(named).absolute()
    if download.is_complete(cache, download.LISTING):
        return cache
    if (DEBIAN_JARS / "zookeeper.jar").exists():
        return DEBIAN_JARS
    say(f"downloading ZooKeeper into {cache}")
    _output_of(
        [sys.executable, "-I", download.__file__, str(cache), str(SILENCE_LIMIT_S)],
        failure="ZooKeeper's jars are missing",
    )
    return cache


def _output_of(command: list[str], *, failure: str) -> str:
    try:
        done = subprocess.run(
            command, capture_output=True, errors="replace", timeout=RUN_LIMIT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotSupported(f"{failure} ({error})") from error
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2] or f"exit status {done.returncode}"
        raise NotSupported(f"{failure} ({reason})")
    return done.stdout


def serves(port: int) -> bool:
    """Probe with `srvr`, because `ruok` succeeds before sessions can be opened."""
    try:
        with socket.create_connection((LOOPBACK, port), timeout=1) as probe:
            probe.sendall(b"srvr")
            with probe.makefile("rb") as response:
                return b"Mode: " in response.read()
    except OSError:
        return False
