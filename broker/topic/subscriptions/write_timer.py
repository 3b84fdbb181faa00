"""The one timer of a broker for the acknowledgements that nobody awaits."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from serverlib.next_turn import report_exception

INTERVAL_S: Final = 0.1


class WriteTimer:
    """Runs all subscriptions' writes in one turn, so that they share their requests to bookies."""

    __slots__ = ("_due", "_timer")

    def __init__(self) -> None:
        self._due: dict[Callable[[], None], None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def add(self, write: Callable[[], None]) -> None:
        """Call `write` once, within `INTERVAL_S`."""
        self._due[write] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._run)

    def discard(self, write: Callable[[], None]) -> None:
        self._due.pop(write, None)
        if self._timer is not None and not self._due:
            self._timer.cancel()
            self._timer = None

    def _run(self) -> None:
        due = self._due
        self._due = {}
        self._timer = None
        for write in due:
            try:
                write()
            except Exception as error:  # a fault of one must not stop the others
                report_exception(error)
