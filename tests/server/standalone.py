"""Runs `magnetar standalone` as a process."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from server.local.ports import free_port
from tests.server.processes import discard_log, wait_until_ready

START_LIMIT_S = 90.0
RUN_LIMIT_S = 120.0
ENVIRONMENT = {**os.environ, "PYTHONUNBUFFERED": "1"}


class Standalone:
    """One data folder and the process that serves it, if any."""

    def __init__(self, data: Path) -> None:
        self.data = data
        self.port, self.admin_port = free_port(), free_port()
        self.process: subprocess.Popen[str] | None = None

    @property
    def url(self) -> str:
        return f"magnetar://127.0.0.1:{self.port}"

    def start(self, *options: str, module: Sequence[str] = ("magnetar",)) -> str:
        """Return what the server has printed when it is ready."""
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                *module,
                "standalone",
                "--data",
                str(self.data),
                "--port",
                str(self.port),
                "--http-port",
                str(self.admin_port),
                *options,
            ],
            stderr=subprocess.PIPE,
            text=True,
            env=ENVIRONMENT,
        )
        deadline = threading.Timer(START_LIMIT_S, self.process.kill)
        deadline.start()
        try:
            printed = wait_until_ready(self.process)
        finally:
            deadline.cancel()
        discard_log(self.process)
        return printed

    def kill(
        self, with_signal: signal.Signals = signal.SIGKILL, limit_s: float = START_LIMIT_S
    ) -> int:
        assert self.process is not None
        self.process.send_signal(with_signal)
        status = self.process.wait(limit_s)
        assert self.process.stderr is not None
        self.process.stderr.close()
        self.process = None
        return status

    def command(self, *arguments: str) -> list[str]:
        return [sys.executable, "-m", "magnetar", *arguments, "--url", self.url]

    def consume(self, subscription: str, count: int) -> list[bytes]:
        done = subprocess.run(
            self.command("consume", "t", "-s", subscription, "-n", str(count)),
            capture_output=True,
            check=True,
            timeout=RUN_LIMIT_S,
            env=ENVIRONMENT,
        )
        return done.stdout.splitlines()


@pytest.fixture
def standalone(tmp_path: Path) -> Iterator[Standalone]:
    one = Standalone(tmp_path / "data")
    yield one
    if one.process is not None:
        one.kill()
