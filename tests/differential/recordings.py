"""Stores steps with the other system's observations, one JSON line for each step."""

import json
from collections.abc import Sequence
from pathlib import Path

from tests.differential.subject import Observation, Step


def recordings_in(folder: Path) -> list[Path]:
    return sorted((folder / "recorded").glob("*.jsonl"))


def read(path: Path) -> tuple[list[Step], list[Observation]]:
    """Return the steps and the observations. A step that was written by hand has None."""
    steps = [json.loads(line) for line in path.read_text().splitlines() if line.strip()]
    return steps, [step.pop("saw", None) for step in steps]


def write(path: Path, steps: Sequence[Step], observations: Sequence[Observation]) -> None:
    lines = (json.dumps(step | {"saw": saw}) for step, saw in zip(steps, observations, strict=True))
    path.write_text("".join(f"{line}\n" for line in lines))
