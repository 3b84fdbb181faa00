"""Virtual time for a test that has real sockets and threads."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from magnetar.runtime.clock import SystemClock

QUIET_S = 0.02
TURN_S = 1e-6


@contextmanager
def time_passes_only_when_idle() -> Iterator[None]:
    """Let the clocks advance to the next timer only after the event loop has been quiet.

    Work takes almost no time, however busy the machine is. The clocks never run ahead of the real
    one, and catch up with it at the end.
    """
    loop = asyncio.get_running_loop()
    select, now_s = loop._selector.select, time.monotonic()
    epoch_s = time.time() - now_s

    def wait(timeout_s: float | None):
        nonlocal now_s
        events = select(0 if timeout_s == 0 else QUIET_S)
        now_s += TURN_S if events or not timeout_s else min(timeout_s, QUIET_S)
        return events

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop._selector, "select", wait)
        patch.setattr(loop, "time", lambda: now_s)
        patch.setattr(SystemClock, "monotonic_s", lambda _: now_s)
        patch.setattr(SystemClock, "wall_ms", lambda _: int((epoch_s + now_s) * 1_000))
        yield
