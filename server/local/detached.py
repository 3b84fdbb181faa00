"""Processes that outlive the command that started them.

A process counts as running only while it locks its pid file. A pid that another process has got
since, for example after a reboot, is therefore not signalled.
"""

import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from server.local import hold_pid_file
from server.local.commands import tree_environment
from server.local.folder import Folder
from server.local.processes import POLL_S, Child, ProcessFailed, spawn

END_LIMIT_S: Final = 30.0


def start(name: str, command: Sequence[str], folder: Folder, guard: int) -> Child:
    """Start a server. `guard` is the descriptor from `folder.exclusive`."""
    # Variables that are meant for other servers could open a port to the network, or a bucket.
    environment = {
        variable: value
        for variable, value in os.environ.items()
        if not variable.startswith("MAGNETAR_") or variable.startswith("MAGNETAR_LOG_")
    }
    return spawn(
        name,
        [hold_pid_file.__file__, str(folder.pid_file(name)), str(guard), *command],
        folder.log(name),
        environment={**environment, **tree_environment(), "PYTHONSAFEPATH": "1"},
        folder=folder.path,
        descriptors=[guard],
    )


def running_pid(pid_file: Path) -> int | None:
    """Return the id of the process that locks the file, if one does."""
    with suppress(FileNotFoundError), pid_file.open("r+b") as file:
        try:
            os.lockf(file.fileno(), os.F_TEST, 0)
        except BlockingIOError, PermissionError:
            return int(file.read())
    return None


def stop(pid_files: Sequence[Path]) -> None:
    """Send SIGTERM, and kill the processes that do not end in time."""
    _send(pid_files, signal.SIGTERM)
    _send(pid_files, signal.SIGCONT)
    kill(_wait(pid_files))


def kill(pid_files: Sequence[Path]) -> None:
    """Send SIGKILL, and wait until the processes have ended. Raises ProcessFailed."""
    _send(pid_files, signal.SIGKILL)
    if left := _wait(pid_files):
        raise ProcessFailed(f"{left[0].stem} still runs after SIGKILL; check its disk")


def _send(pid_files: Sequence[Path], number: int) -> None:
    for file in pid_files:
        if pid := running_pid(file):
            with suppress(ProcessLookupError):
                os.killpg(pid, number)  # `java` may be a script that runs Java as its child


def _wait(pid_files: Sequence[Path]) -> list[Path]:
    deadline_s = time.monotonic() + END_LIMIT_S
    while (left := list(filter(running_pid, pid_files))) and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
    return left
