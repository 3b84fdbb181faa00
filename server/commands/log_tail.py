"""Prints the end of several log files, and follows them."""

import mmap
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from magnetar.cli.printing import line

POLL_S: Final = 0.2


def print_logs(files: Sequence[Path], *, lines: int, follow: bool) -> None:
    """Print the last lines of each file, after its name if there are several files."""
    offsets = {path: _start_of_last(path, lines) for path in files}
    while True:
        for path in files:
            prefix = f"{path.stem} | " if len(files) > 1 else ""
            with suppress(FileNotFoundError), path.open("rb") as file:
                file.seek(offsets[path])
                while (text := file.readline()).endswith(b"\n"):
                    offsets[path] += len(text)
                    line(prefix + text.decode(errors="replace").rstrip().expandtabs())
        if not follow:
            return
        time.sleep(POLL_S)


def _start_of_last(path: Path, lines: int) -> int:
    if not path.exists() or not path.stat().st_size:
        return 0
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        end = len(content)
        for _ in range(lines + 1):
            end = content.rfind(b"\n", 0, end)
            if end < 0:
                break
        return end + 1
