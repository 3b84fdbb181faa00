"""Downloads RocketMQ's clients, and runs the programs that use them.

Both programs read commands from their input, and print one line for each result or event.
"""

import os
import queue
import subprocess
import sys
from pathlib import Path
from threading import Thread
from typing import Final, Self

from bench.peers.servers import run_tool
from bench.peers.servers.java import download
from tests.interop.network import is_isolated

HERE: Final = Path(__file__).parent
PYTHON_PACKAGES: Final = HERE.parents[2] / "build" / "interop" / "rocketmq" / "python"
"""In this tree, also if a benchmark has imported the servers of an earlier release."""
JAVA: Final = ("java", "-XX:TieredStopAtLevel=1")
WAIT_S: Final = 60


def client_jars() -> str:
    return download("rocketmq-client-java-5.2.2", "org.apache.rocketmq:rocketmq-client-java:5.2.2")


def download_all() -> None:
    """Download what is missing. This needs the network."""
    client_jars()
    download_python_client()


def download_python_client() -> None:
    if not (PYTHON_PACKAGES / "complete").exists():
        pip = [sys.executable, "-m", "pip", "--quiet", "install", "--upgrade"]
        run_tool([*pip, f"--target={PYTHON_PACKAGES}", "rocketmq-python-client==5.1.2"])
        (PYTHON_PACKAGES / "complete").touch()


class Program:
    """One client process. `home` gets its logs."""

    def __init__(self, language: str, home: Path, *arguments: str, trust: str = "") -> None:
        assert is_isolated(), "the Python client probes a public address when it starts"
        command = {
            "python": [sys.executable, "-u", str(HERE / "python_client.py")],
            "java": [*JAVA, f"-Duser.home={home}", "-cp", client_jars(), HERE / "JavaClient.java"],
        }[language]
        environment = os.environ | {"HOME": str(home), "PYTHONPATH": str(PYTHON_PACKAGES)}
        if trust:
            environment["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"] = trust
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(
            [*command, *arguments], env=environment, cwd=home, text=True, **pipes
        )
        self._results: queue.Queue[str] = queue.Queue()
        self._events: queue.Queue[list[str]] = queue.Queue()
        self._reader = Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        for line in self._process.stdout:
            kind, _, rest = line.strip().partition(" ")
            if kind == "event":
                self._events.put(rest.split())
            elif kind in ("ok", "error"):
                self._results.put(line.strip())
        self._results.put("error the program has ended")

    def attempt(self, *words: object) -> str:
        """Run a command, and return its line, which begins with `ok` or `error`."""
        print(*words, file=self._process.stdin, flush=True)
        return self._results.get(timeout=WAIT_S)

    def do(self, *words: object) -> list[str]:
        kind, *results = (line := self.attempt(*words)).split()
        assert kind == "ok", line
        return results

    def event(self) -> list[str]:
        return self._events.get(timeout=WAIT_S)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._reader.join()
        self._process.stdin.close()
        self._process.stdout.close()
