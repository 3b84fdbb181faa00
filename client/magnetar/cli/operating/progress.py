"""Shows the progress of a long command on stderr."""

import shutil
import sys
import time
from typing import Final, Self

from magnetar.cli.terminal import show_progress
from magnetar.escapes import escaped

LOG_INTERVAL_S: Final = 30.0
TERMINAL_INTERVAL_S: Final = 0.1


class Progress:
    """A line that a terminal overwrites, and that a log file gets now and then."""

    def __init__(self) -> None:
        self._phase: str | None = None
        self._next_s = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        show_progress("")

    def show(self, text: str, phase: str = "") -> None:
        """Show the text, if the phase is new or enough time has passed."""
        if phase == self._phase and time.monotonic() < self._next_s:
            return
        is_terminal = sys.stderr.isatty()
        self._phase = phase
        self._next_s = time.monotonic() + (TERMINAL_INTERVAL_S if is_terminal else LOG_INTERVAL_S)
        if is_terminal:  # a line that wraps cannot be overwritten
            show_progress(text[: shutil.get_terminal_size().columns - 1])
        else:
            print(escaped(text), file=sys.stderr, flush=True)
