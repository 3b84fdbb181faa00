"""Runs the command line as a process."""

import subprocess

from server.local.commands import magnetar

RUN_LIMIT_S = 120


def run(*arguments: str) -> tuple[int, str, str]:
    """Run `magnetar`, and return its exit status, standard output and standard error."""
    done = subprocess.run(
        magnetar(*arguments), capture_output=True, text=True, input="", timeout=RUN_LIMIT_S
    )
    return done.returncode, done.stdout, done.stderr


def succeed(*arguments: object) -> str:
    """Run `magnetar`, require that it succeeds, and return all its output."""
    status, printed, errors = run(*map(str, arguments))
    assert status == 0, errors + printed
    return errors + printed
