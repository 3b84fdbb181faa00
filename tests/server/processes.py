"""Starts server processes, and waits until they are ready."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread


@contextmanager
def process(*command: str) -> Iterator[subprocess.Popen[str]]:
    running = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    try:
        yield running
    finally:
        running.kill()
        running.communicate()


def magnetar(*arguments: str) -> tuple[str, ...]:
    return (sys.executable, "-m", "magnetar", *arguments)


def wait_until_ready(running: subprocess.Popen[str]) -> str:
    """Return what the server has printed when it is ready. Later output stays in the pipe."""
    assert running.stderr is not None
    printed = ""
    for line in running.stderr:
        printed += line
        if "ready on" in line:
            return printed
    raise AssertionError(f"it ended with {running.wait()} before it was ready: {printed}")


def discard_log(running: subprocess.Popen[str]) -> None:
    """Keep reading the server's log, because a full pipe would block the server."""
    assert running.stderr is not None

    def read(descriptor: int) -> None:
        with open(descriptor, "rb") as log:
            log.read()

    Thread(target=read, args=[os.dup(running.stderr.fileno())], daemon=True).start()
