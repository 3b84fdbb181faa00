"""Child processes, which are stopped only by their id. Those of `start` end with their parent."""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

READY_LIMIT_S: Final = 30.0
POLL_S: Final = 0.02
STOP_LIMIT_S: Final = 10.0
_DIE_WITH_PARENT: Final = str(Path(__file__).with_name("die_with_parent.py"))
"""The wrapper script that ties a child's life to its parent.

A `preexec_fn` would need no second interpreter, but it makes Python use fork, which can hang in
gRPC's fork handlers. Without one, Python uses vfork, which runs no handlers.
"""


class ProcessFailed(Exception):
    """A child exited or was not ready in time. The message contains the end of its log."""


@dataclass(frozen=True, slots=True)
class Child:
    """A child process, with its name and its log file."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path
    log_start: int = 0
    """The size of the log before this process started. An earlier one may have written to it."""

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def alive(self) -> bool:
        return self.process.poll() is None

    def log_end(self, characters: int = 2_000) -> str:
        """Return the end of the process's output."""
        return self.log.read_text(errors="replace")[-characters:] if self.log.exists() else ""

    def wait_until_ready(self, mark: str, limit_s: float = READY_LIMIT_S) -> None:
        """Wait until `mark` appears in the output. Raises ProcessFailed."""
        self.wait_until(lambda: mark.encode() in self._output(), limit_s)

    def _output(self) -> bytes:
        with self.log.open("rb") as file:
            file.seek(self.log_start)
            return file.read()

    def wait_until(self, is_ready: Callable[[], bool], limit_s: float = READY_LIMIT_S) -> None:
        """Raises ProcessFailed if the process exits or the time passes first."""
        deadline = time.monotonic() + limit_s
        while not is_ready():
            if not self.alive:
                raise ProcessFailed(
                    f"{self.name} exited with status {self.process.returncode}: {self.log_end()}"
                )
            if time.monotonic() > deadline:
                raise ProcessFailed(f"{self.name} was not ready in {limit_s} s: {self.log_end()}")
            time.sleep(POLL_S)

    def signal(self, number: int) -> None:
        """Send a signal, unless the process was reaped already."""
        if self.alive:
            self.process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self.signal(signal.SIGKILL)
        self.process.wait()


@contextmanager
def deferred_interrupts() -> Iterator[None]:
    """Delay KeyboardInterrupt until the block ends, so that a new child is recorded first.

    It replaces the handlers, because a child would inherit blocked signals.
    """
    received: list[int] = []
    is_main = threading.current_thread() is threading.main_thread()
    numbers = [
        number
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        if is_main and signal.getsignal(number) is signal.default_int_handler
    ]
    try:
        for number in numbers:
            signal.signal(number, lambda one, _: received.append(one))
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.default_int_handler)
        if received:
            raise KeyboardInterrupt


def start(
    name: str, command: Sequence[str], log: Path, environment: Mapping[str, str] | None = None
) -> Child:
    """Start a command in its own session, so that Ctrl-C reaches only this process.

    Call this from the main thread: on Linux, the child is killed when the calling thread ends.
    """
    script = [_DIE_WITH_PARENT, *command]
    return spawn(name, script, log, environment={**os.environ, **(environment or {})})


def spawn(
    name: str,
    script: Sequence[str],
    log: Path,
    *,
    environment: Mapping[str, str],
    folder: Path | None = None,
    descriptors: Sequence[int] = (),
) -> Child:
    """Run a wrapper script and its arguments in a new session, with its output in `log`."""
    with log.open("ab") as output:
        log_start = output.tell()
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", *script],
            stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True,
            env=environment, cwd=folder, pass_fds=descriptors,
        )  # fmt: skip
    return Child(name, process, log, log_start)


def stop(children: Iterable[Child], limit_s: float = STOP_LIMIT_S) -> None:
    """Send SIGTERM to all children, and SIGKILL to any that still run after `limit_s`."""
    running = [child for child in children if child.alive]
    for child in running:
        child.signal(signal.SIGTERM)
        child.signal(signal.SIGCONT)
    deadline = time.monotonic() + limit_s
    for child in running:
        try:
            child.process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            child.kill()
