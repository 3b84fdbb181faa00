"""Compiles the programs, and lists and runs their scenarios."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from bench.peers.servers import run_tool
from bench.peers.servers.java import download
from bench.peers.servers.pulsar import VERSION
from server.local.commands import ROOT
from tests.interop.go_suite.suite import compile_tests
from tests.interop.pulsar_clients.deployments import Deployment

_HERE: Final = Path(__file__).parent
_BUILT: Final = ROOT / "build" / "interop" / "programs"
_SCENARIOS: Final = {
    "java": ("Features.java", r"^    public void (\w+)\(\)"),
    "go": ("features_test.go", r"^func Test(\w+)\("),
}


def build() -> None:
    """Download the clients and compile the programs. This needs the network."""
    sources = map(str, (_HERE / "java").glob("*.java"))
    run_tool(["javac", "-proc:none", "-cp", _jars(), "-d", str(_BUILT), *sources])
    with tempfile.TemporaryDirectory() as folder:  # Go adds the indirect dependencies to go.mod
        shutil.copytree(_HERE / "go", folder, dirs_exist_ok=True)
        compile_tests(Path(folder), _BUILT / "features.test", "-mod=mod")


def scenarios() -> list[tuple[str, str]]:
    """Return the language and the name of each."""
    return [
        (language, name)
        for language, (file, pattern) in _SCENARIOS.items()
        for name in re.findall(pattern, (_HERE / language / file).read_text(), re.M)
    ]


class Runner:
    """Runs scenarios. The Java program stays for the next one, unless it has failed."""

    def __init__(self) -> None:
        self._java: subprocess.Popen[str] | None = None

    def passes(
        self, language: str, scenario: str, settings: Mapping[str, str], deployment: Deployment
    ) -> bool:
        if language == "go":
            program = _start([f"{_BUILT}/features.test", f"-test.run=^Test{scenario}$"], settings)
        else:
            java = ["java", "-XX:TieredStopAtLevel=1", "-Xmx512m", "-cp", f"{_BUILT}:{_jars()}"]
            program, self._java = self._java or _start([*java, "Scenario"], {}), None
            words = [scenario, *map("=".join, settings.items())]
            print(*words, sep="\t", file=program.stdin, flush=True)
        try:
            passed = _serve(program, deployment)
            if passed and language == "java":
                self._java = program
            return passed
        finally:
            if program is not self._java:
                _stop(program)

    def close(self) -> None:
        if self._java is not None:
            _stop(self._java)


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


def _jars() -> str:
    return download(f"pulsar-client-{VERSION}", f"org.apache.pulsar:pulsar-client:{VERSION}")
