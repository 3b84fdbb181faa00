"""Programs that use the SDK, each in a process of its own, as users run them."""

import os
import subprocess
import sys

LIMIT_S = 90.0
"""A generous timeout for programs that take a second or two on an idle machine."""


def run(program: str, url: str, *, limit_s: float = LIMIT_S, **environment: str) -> list[str]:
    """Run a program, assert that it succeeds, and return the lines that it prints."""
    done = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-c", program],
        capture_output=True,
        text=True,
        timeout=limit_s,
        env={**os.environ, "MAGNETAR_SERVICE_URL": url, **environment},
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()
