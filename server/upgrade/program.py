"""Links the units' program to this release, and back.

Each release has its own virtual environment. A running server therefore keeps the files that it
may still import, and a release that is refused has changed nothing.
"""

import os
import subprocess
import sys
from pathlib import Path

from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import sync_folder
from server.upgrade.units import COMMAND_LIMIT_S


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
        if not program.is_symlink():
            raise InvalidArgument(
                f"the units already use this folder's {program}; install the new release in a new"
                " virtual environment, and run its `magnetar`"
            )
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
    if _is_own(program):
        _previous(program).replace(program)
        sync_folder(program.parent)


def previous_release(program: Path) -> str:
    """Return the release that `program` starts after `unlink`."""
    previous = _previous(program)
    try:
        printed = subprocess.check_output([previous, "--version"], timeout=COMMAND_LIMIT_S)
    except (OSError, subprocess.SubprocessError) as error:
        raise InvalidArgument(f"cannot go back: {previous} does not run: {error}") from error
    return printed.decode().strip().rpartition(" ")[2]


def _previous(program: Path) -> Path:
    previous = program.with_suffix(".previous") if _is_own(program) else program
    if not previous.exists():
        raise InvalidArgument(f"cannot go back: there is no {previous}")
    return previous


def _is_own(program: Path) -> bool:
    return program.resolve() == own_program().resolve()
