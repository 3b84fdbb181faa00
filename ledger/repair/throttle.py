"""Slows background work down to a rate."""

from __future__ import annotations

from typing import Final

from magnetar.runtime.clock import Clock

_BURST_S: Final = 0.05
"""How far work may run ahead or catch up, so that small steps do not sleep one by one."""


class Throttle:
    """Tasks that share one share its rate."""

    def __init__(self, clock: Clock, units_per_second: float) -> None:
        self._clock = clock
        self._units_per_second = units_per_second
        self._paid_until_s = clock.monotonic_s()

    async def spend(self, units: int) -> None:
        """Account for work, and wait if it was too fast."""
        now_s = self._clock.monotonic_s()
        start_s = max(self._paid_until_s, now_s - _BURST_S)
        self._paid_until_s = start_s + units / self._units_per_second
        if self._paid_until_s - now_s > _BURST_S:
            await self._clock.sleep(self._paid_until_s - now_s)
