"""Collects the figures that producer and consumer processes print."""

from __future__ import annotations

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


def collect_figures(producer: Child, consumer: Child | None, messages: int) -> Figures:
    """Wait for both clients and return the producer's figures with `through_per_s`.

    `through_per_s` is the message rate from the first send until the last message was both
    acknowledged and consumed. Raises ProcessFailed if a client fails.
    """
    figures = read_figures(producer)
    if consumer is not None:
        ended_s = read_figures(consumer)["ended_s"]
        if "began_s" in figures:
            consumed_per_s = messages / (ended_s - figures["began_s"])
            figures["through_per_s"] = round(min(figures["messages_per_s"], consumed_per_s))
    elif "messages_per_s" in figures:
        figures["through_per_s"] = figures["messages_per_s"]
    figures.pop("began_s", None)
    return figures
