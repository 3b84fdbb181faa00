"""The commands of docker-compose.yml as processes on loopback, which needs no engine."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import patch

import pytest

from demo.cluster import READY, magnetar
from demo.ports import LOOPBACK, free_port
from demo.processes import Child, start, stop
from tests.deploy.compose_file import SERVICES
from tests.server.commands import run
from tests.zookeeper_server import running_zookeeper

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

NODES = ("bookie-1", "bookie-2", "bookie-3", "broker")


class Project:
    """Replaces the volumes of the file by folders, and its addresses by free ports."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.secrets = folder / "secrets"
        self.secrets.mkdir()
        self.zookeeper = ""
        self.ports = {name: (free_port(), free_port()) for name in SERVICES}

    def local(self, name: str, text: str) -> str:
        port, http_port = self.ports[name]
        for pattern, replacement in {
            r"\$\$": "$", "/secrets": str(self.secrets), "=/data": f"={self.folder / name}",
            "python3": sys.executable, "zookeeper:2181": self.zookeeper,
            r"^(--host|--advertised)=.*": rf"\g<1>={LOOPBACK}", "^--port=.*": f"--port={port}",
            "^--http-port=.*": f"--http-port={http_port}",
        }.items():
            text = re.sub(pattern, replacement, text)
        return text

    def environment(self, name: str) -> dict[str, str]:
        given = SERVICES[name].get("environment", {})
        return {variable: self.local(name, value) for variable, value in given.items()}

    def start(self, name: str) -> Child:
        service = SERVICES[name]
        arguments = [self.local(name, part) for part in service["command"]]
        log = self.folder / f"{name}.log"
        log.write_bytes(b"")
        return start(
            name, [*service.get("entrypoint", magnetar()), *arguments], log, self.environment(name))

    def complete(self, name: str) -> None:
        child = self.start(name)
        assert child.process.wait() == 0, child.log_end()

    @contextmanager
    def up(self) -> Iterator[str]:
        self.complete("secrets")
        with ExitStack() as stack:
            with patch.dict(os.environ, self.environment("zookeeper")):
                server = stack.enter_context(running_zookeeper(self.folder / "zookeeper"))
            self.zookeeper = server.address
            self.complete("initialize")
            for name in NODES:
                child = self.start(name)
                stack.callback(stop, [child])
                child.wait_until_ready(READY)
            yield f"--url=magnetar://{LOOPBACK}:{self.ports['broker'][0]}"


def status_of(port: int, path: str) -> int:
    with closing(HTTPConnection(LOOPBACK, port, timeout=30)) as link:
        link.request("GET", path)
        return link.getresponse().status


def test_up_closes_an_open_cluster_and_keeps_its_token(tmp_path: Path) -> None:
    project, token = Project(tmp_path), tmp_path / "copy.token"
    with running_zookeeper(tmp_path / "zookeeper") as earlier:
        assert run("cluster", "init", f"--metadata=zk://{earlier.address}/magnetar")[0] == 0

    with project.up() as url:
        token.write_text((project.secrets / "admin.token").read_text())
        assert run(f"--token-file={token}", "produce", "greetings", "-m", "hello", url)[0] == 0
        assert "Unauthorized" in run("produce", "greetings", "-m", "hello", url)[2]
        metadata = f"--metadata=zk://{project.zookeeper}/magnetar"
        assert "Unauthorized" in run("cluster", "init", metadata)[2]
        for name in NODES:
            assert status_of(project.ports[name][1], "/readyz") == 200
            assert status_of(project.ports[name][1], "/metrics") == 401
    with project.up() as url:
        assert run(f"--token-file={token}", "produce", "greetings", "-m", "again", url)[0] == 0
