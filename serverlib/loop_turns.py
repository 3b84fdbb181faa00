"""Records the long turns of a process's event loop, during which it serves nobody."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from serverlib.metric_table import MetricTable

TICK_S: Final = 0.05
"""A turn is measured by the delay of a timer, so it may be longer by up to this much."""
WINDOW_S: Final = 60.0
LONG_TURN_S: Final = 0.5
STALLING_S: Final = 5.0
"""A process is stalling if its long turns of the last `WINDOW_S` add up to this."""

LOOP_METRICS: Final = MetricTable(
    "magnetar_event_loop_",
    {
        "Event loop": {
            "longest_turn_seconds": "The longest time in the last minute for which the process"
            " served nobody, because it was computing, blocked or paused. Accurate to 50 ms.",
        }
    },
)

_log = logging.getLogger(__name__)


class LoopTurns:
    """The delays of the last minute. Without `measuring`, there are none."""

    def __init__(self) -> None:
        self._turns: deque[tuple[float, float]] = deque()
        self._long_total_s = 0.0
        self.stalling_turn_ms = 0
        """The longest turn when the process began stalling, or 0 if it is not stalling."""
        self.on_change: Callable[[], None] | None = None
        """Called when `stalling_turn_ms` changes."""

    @property
    def longest_s(self) -> float:
        return max((turn_s for _, turn_s in self._turns), default=0.0)

    def add(self, turn_s: float, now_s: float) -> None:
        self._turns.append((now_s, turn_s))
        if turn_s >= LONG_TURN_S:
            self._long_total_s += turn_s
        while self._turns[0][0] <= now_s - WINDOW_S:
            _, oldest_s = self._turns.popleft()
            if oldest_s >= LONG_TURN_S:
                self._long_total_s -= oldest_s
        is_stalling = self._long_total_s >= STALLING_S
        if is_stalling != bool(self.stalling_turn_ms):
            self.stalling_turn_ms = round(1000 * self.longest_s) if is_stalling else 0
            if is_stalling:
                _log.warning("the event loop is stalling, with turns of %.1f s", self.longest_s)
            if self.on_change is not None:
                self.on_change()

    @contextmanager
    def measuring(self) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def tick(due_s: float) -> None:
            nonlocal timer
            now_s = loop.time()
            timer = loop.call_later(TICK_S, tick, now_s + TICK_S)
            self.add(max(now_s - due_s, 0.0), now_s)

        timer = loop.call_later(TICK_S, tick, loop.time() + TICK_S)
        try:
            yield
        finally:
            timer.cancel()


PROCESS_TURNS: Final = LoopTurns()
"""Those of this process. Only the main function of a server measures them."""
