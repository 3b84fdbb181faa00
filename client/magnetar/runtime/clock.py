"""The `Clock` interface, which lets the simulator replace real time."""

import asyncio
import time
from typing import Protocol


class Clock(Protocol):
    """The source of time for protocol code. The event loop's timers follow the same clock."""

    def monotonic_s(self) -> float:
        """Return the seconds since an arbitrary start. The value never decreases."""

    def wall_ms(self) -> int:
        """Return the milliseconds since the epoch. The value may jump in either direction."""

    async def sleep(self, seconds: float) -> None:
        """Suspend the calling task."""


class SystemClock:
    """A `Clock` backed by the operating system's clocks."""

    def monotonic_s(self) -> float:
        return time.monotonic()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


async def yield_to_loop() -> None:
    """Let other ready tasks run. No time passes, so this needs no `Clock`."""
    await asyncio.sleep(0)
