"""Compiles the tests of the Go module, and runs each in a process of its own."""

import json
import os
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from bench.peers.servers import run_tool
from server.local.commands import ROOT

MODULE: Final = "github.com/apache/pulsar-client-go@v0.20.0"
CACHE: Final = ROOT / ".cache" / "interop"
_BUILT: Final = CACHE / MODULE.rpartition("/")[2]
SOURCE: Final = _BUILT / "source"
"""A link to the module in Go's cache."""
_PROGRAM: Final = _BUILT / "pulsar.test"

START_CONTAINERS: Final = frozenset(
    {
        "TestConsumerKeepReconnectingAndThenCallClose",
        "TestConsumerOnCloseInterceptorOnMaxReconnect",
        "TestProducerKeepReconnectingAndThenCallClose",
        "TestReconnectConsumer",
        "TestReconnectedBrokerSendPermits",
        "TestSendAsyncCouldTimeoutWhileReconnecting",
    }
)
"""Never run: they test a Pulsar of their own, and Docker's socket is reachable from any network."""

RUN_ALONE: Final = frozenset(
    {
        # These share the names of their topics.
        "TestConsumerEventTime",
        "TestConsumerForceUnSubscribe",
        "TestConsumerGetLastMessageIDs",
        "TestConsumerUnSubscribe",
        # These set a backlog quota on the namespace of all others.
        "TestSendContextExpired",
        "TestSendTimeout",
    }
)


def build() -> None:
    """Download and compile the tests, unless that was done before. This needs the network."""
    if _PROGRAM.exists() and SOURCE.exists():
        return
    _BUILT.mkdir(parents=True, exist_ok=True)
    found = json.loads(run_tool(["go", "-C", str(_BUILT), "mod", "download", "-json", MODULE]))
    SOURCE.unlink(missing_ok=True)
    SOURCE.symlink_to(found["Dir"])
    compile_tests(Path(found["Dir"], "pulsar"), _PROGRAM)


def compile_tests(package: Path, program: Path, *options: str) -> None:
    command = ["go", "-C", str(package), "test", "-c", "-vet=off", *options, "-o", str(program)]
    run_tool(command, {**os.environ, "CGO_ENABLED": "0"})


def names() -> list[str]:
    listed = run_tool([str(_PROGRAM), "-test.list", "^Test"]).split()
    return [name for name in listed if name not in START_CONTAINERS]


def run(tests: Sequence[str], logs: Path, jobs: int, limit_s: int) -> set[str]:
    """Return the tests that passed. Each writes its output to a file in `logs`."""
    logs.mkdir(parents=True, exist_ok=True)
    environment = {**os.environ, "DOCKER_HOST": f"unix://{logs}/no-docker"}

    def passes(name: str) -> bool:
        log = logs / f"{name}.log"
        with log.open("wb") as output:
            done = subprocess.run(
                [_PROGRAM, "-test.v", f"-test.run=^{name}$", f"-test.timeout={limit_s}s"],
                cwd=SOURCE / "pulsar", env=environment, stdin=subprocess.DEVNULL, stdout=output,
                stderr=output, check=False,
            )  # fmt: skip
        passed = not done.returncode and f"--- PASS: {name} (".encode() in log.read_bytes()
        print("passed" if passed else "FAILED", name, flush=True)
        return passed

    together = [name for name in tests if name not in RUN_ALONE]
    with ThreadPoolExecutor(jobs) as pool:
        passed = {name for name, ok in zip(together, pool.map(passes, together), strict=True) if ok}
    return passed | {name for name in tests if name in RUN_ALONE and passes(name)}
