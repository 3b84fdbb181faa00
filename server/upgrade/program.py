"""Links the units' program to this release, and back.

Each release has its own virtual environment. A running server therefore keeps the files that it
may still import, and a release that is refused has changed nothing.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import sync_folder


def own_program() -> Path:
    """Return the `magnetar` of this process's virtual environment."""
    program = Path(sys.executable).with_name("magnetar")
    if program.is_symlink() or not program.exists():
        raise InvalidArgument(
            f"{program} is not this release's program; install the release in a new virtual"
            " environment, and run its `magnetar`"
        )
    return program


def runs_own_program(pid: int) -> bool:
    try:
        interpreter = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes().partition(b"\0")[0])
    except OSError:
        return False
    return Path(interpreter).parent.resolve() == own_program().parent.resolve()


def link(program: Path) -> None:
    """Make `program` start this release, and keep what it was beside it."""
    if _is_own(program):
        return
    previous, new = program.with_suffix(".previous"), program.with_suffix(".new")
    for leftover in (previous, new):
        leftover.unlink(missing_ok=True)
    os.link(program, previous, follow_symlinks=False)
    new.symlink_to(own_program())
    new.replace(program)
    sync_folder(program.parent)


def unlink(program: Path) -> None:
    """Undo `link`, unless that is already done."""
    if not _is_own(program):
        return
    previous = program.with_suffix(".previous")
    if not previous.exists():
        raise InvalidArgument(f"cannot go back: there is no {previous}")
    previous.replace(program)
    sync_folder(program.parent)


def _is_own(program: Path) -> bool:
    return program.resolve() == own_program().resolve()
