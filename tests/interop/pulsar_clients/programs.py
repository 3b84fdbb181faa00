"""Compiles the programs, and lists and runs their scenarios."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from bench.peers.servers import run_tool
from bench.peers.servers.java import download
from bench.peers.servers.pulsar import VERSION
from server.local.commands import ROOT
from tests.interop.go_suite.suite import compile_tests
from tests.interop.pulsar_clients.deployments import Deployment


class Release(NamedTuple):
    """A release of a Java client, with its Maven artifacts."""

    version: str
    artifacts: tuple[str, ...]

    def class_path(self) -> str:
        """Return the class path, and download its jars if they are missing."""
        coordinates = [f"org.apache.pulsar:{one}:{self.version}" for one in self.artifacts]
        return download(f"{self.artifacts[0]}-{self.version}", *coordinates)


NEXT_VERSION: Final = "5.0.1"
_HERE: Final = Path(__file__).parent
_BUILT: Final = ROOT / "build" / "interop" / "programs"
JAVA_CLIENTS: Final = {
    "java": Release(VERSION, ("pulsar-client",)),
    "java5": Release(NEXT_VERSION, ("pulsar-client-original", "pulsar-client-messagecrypto-bc")),
}
ADMIN_CLIENTS: Final = {
    "java": Release(VERSION, ("pulsar-client-admin",)),
    "java5": Release(NEXT_VERSION, ("pulsar-client-admin-original",)),
}
_SCENARIOS: Final = {
    "java": ("Features.java", r"^    public void (\w+)\(\)"),
    "go": ("features_test.go", r"^func Test(\w+)\("),
}


def build() -> None:
    """Download the clients and compile the programs. This needs the network."""
    sources = [*map(str, (_HERE / "java").glob("*.java"))]
    for client, release in JAVA_CLIENTS.items():
        class_path = release.class_path()
        run_tool(["javac", "-proc:none", "-cp", class_path, "-d", f"{_BUILT}/{client}", *sources])
    for release in ADMIN_CLIENTS.values():
        release.class_path()
    with tempfile.TemporaryDirectory() as folder:  # Go adds the indirect dependencies to go.mod
        shutil.copytree(_HERE / "go", folder, dirs_exist_ok=True)
        compile_tests(Path(folder), _BUILT / "features.test", "-mod=mod")


def scenarios() -> list[tuple[str, str]]:
    """Return the client and the name of each."""
    return [
        (client, name)
        for language, (file, pattern) in _SCENARIOS.items()
        for client in (JAVA_CLIENTS if language == "java" else [language])
        for name in re.findall(pattern, (_HERE / language / file).read_text(), re.M)
    ]


class Runner:
    """Runs scenarios. The Java program stays for the next one, unless it has failed."""

    def __init__(self) -> None:
        self._java: dict[str, subprocess.Popen[str]] = {}

    def passes(
        self, client: str, scenario: str, settings: Mapping[str, str], deployment: Deployment
    ) -> bool:
        if client == "go":
            program = _start([f"{_BUILT}/features.test", f"-test.run=^Test{scenario}$"], settings)
        else:
            class_path = f"{_BUILT}/{client}:{JAVA_CLIENTS[client].class_path()}"
            java = ["java", "-XX:TieredStopAtLevel=1", "-Xmx512m", "-cp", class_path]
            program = self._java.pop(client, None) or _start([*java, "Scenario"], {})
            words = [scenario, *map("=".join, settings.items())]
            print(*words, sep="\t", file=program.stdin, flush=True)
        try:
            passed = _serve(program, deployment)
            if passed and client in JAVA_CLIENTS:
                self._java[client] = program
            return passed
        finally:
            if program is not self._java.get(client):
                _stop(program)

    def close(self) -> None:
        for program in self._java.values():
            _stop(program)


def _start(command: list[str], variables: Mapping[str, str]) -> subprocess.Popen[str]:
    return subprocess.Popen(
        command, env={**os.environ, **variables}, text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip


def _serve(program: subprocess.Popen[str], deployment: Deployment) -> bool:
    """Answer the program's requests, and return whether its scenario has passed."""
    for line in program.stdout:
        print(line, end="")
        if line == "PASS\n":
            return True
        if line.startswith("ASK "):
            _, method, *arguments = line.split()
            print(getattr(deployment, method)(*arguments) or "", file=program.stdin, flush=True)
    return False


def _stop(program: subprocess.Popen[str]) -> None:
    with program:
        program.kill()
