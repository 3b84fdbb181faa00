"""Collects the figures that producer and consumer processes print."""

import json
import subprocess
from typing import Final

from bench.percentiles import Figures
from server.local.processes import Child, ProcessFailed

LOAD_LIMIT_S: Final = 300.0


def read_figures(child: Child, limit_s: float = LOAD_LIMIT_S) -> Figures:
    """Wait for a client process and return the JSON on its last line of output.

    Raises ProcessFailed if the process fails or does not end in time.
    """
    try:
        child.process.wait(limit_s)
    except subprocess.TimeoutExpired as error:
        child.kill()
        raise ProcessFailed(
            f"{child.name} did not end within {limit_s} s: {child.log_end()}"
        ) from error
    if child.process.returncode:
        raise ProcessFailed(
            f"{child.name} exited with status {child.process.returncode}: {child.log_end()}"
        )
    figures: Figures = json.loads(child.log_end().splitlines()[-1])
    return figures
