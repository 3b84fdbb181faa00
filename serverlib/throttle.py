"""Limits the rate of background work."""

from typing import Final

from magnetar.runtime.clock import Clock

_BURST_S: Final = 0.05
"""The shortest sleep of the throttle. Shorter delays are added up into one longer sleep."""


class Throttle:
    """A rate limiter. Tasks that use the same instance share its rate."""

    def __init__(self, clock: Clock, units_per_second: float) -> None:
        self._clock = clock
        self._units_per_second = units_per_second
        self._paid_until_s = clock.monotonic_s()

    async def spend(self, units: int) -> None:
        """Count `units` of work, and sleep if the rate is exceeded."""
        now_s = self._clock.monotonic_s()
        start_s = max(self._paid_until_s, now_s - _BURST_S)
        self._paid_until_s = start_s + units / self._units_per_second
        if self._paid_until_s - now_s > _BURST_S:
            await self._clock.sleep(self._paid_until_s - now_s)
