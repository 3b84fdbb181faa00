"""Runs the test suite of another project's client."""

import os
import re
import subprocess
from pathlib import Path


def output_of(command: list, log: Path, folder: Path, **variables: str) -> str:
    with log.open("w") as output:
        environment = {**os.environ, **variables}
        subprocess.run(
            command, cwd=folder, env=environment, stdout=output, stderr=output, check=False
        )
    return log.read_text()


def pytest_results(output: str) -> tuple[set[str], set[str]]:
    """Return the tests that passed, and those that failed."""
    passed, failed = (
        set(re.findall(rf"^(?:{word}) \S+?\.py::(\S+)", output, re.M))
        for word in ("PASSED", "FAILED|ERROR")
    )
    return passed - failed, failed
