"""Starts server processes, and waits until they are ready."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager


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


def wait_until_ready(running: subprocess.Popen[str]) -> None:
    assert running.stderr is not None
    assert any("ready on" in line for line in running.stderr), "it ended before it was ready"
