"""The timers of a broker for the acknowledgements that nobody awaits."""

import asyncio
from collections.abc import Callable, Iterator
from itertools import cycle
from typing import Final, override

from serverlib.next_turn import report_exception

INTERVAL_S: Final = 0.1
COLLECT_S: Final = 0.9
"""The period in which collected acknowledgements are applied. Their write follows as usual."""
PHASES: Final = 18


class WriteTimer:
    """Runs all subscriptions' writes in one turn, so that they share their requests to bookies."""

    __slots__ = ("_due", "_timer")

    def __init__(self) -> None:
        self._due: dict[Callable[[], None], None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def add(self, write: Callable[[], None]) -> None:
        """Call `write` once, when the timer is next due."""
        self._due[write] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._delay_s(), self._run)

    def _delay_s(self) -> float:
        return INTERVAL_S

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


class _CollectTimer(WriteTimer):
    """It is due at a fixed point of each period."""

    __slots__ = ("_phase",)

    def __init__(self, phase: int) -> None:
        super().__init__()
        self._phase = phase

    @override
    def _delay_s(self) -> float:
        offset_s = COLLECT_S * self._phase / PHASES
        return COLLECT_S - (asyncio.get_running_loop().time() - offset_s) % COLLECT_S


def collect_timers() -> Iterator[WriteTimer]:
    """Yield a timer for each topic. Their phases differ, so that no turn serves all topics."""
    return cycle([_CollectTimer(phase) for phase in range(PHASES)])
