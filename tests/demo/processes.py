"""The demo's working folder and child processes."""

from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


def children_of(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
