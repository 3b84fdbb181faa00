"""Pauses the searches of a broker, so that together they use only a share of its time."""

from typing import Final

from magnetar.runtime.clock import Clock

SLICE_S: Final = 0.001
"""How long a search works before it pauses."""
MAX_CHARGED_S: Final = 0.1
"""The most that one slice counts, so that a read that timed out does not stall other searches."""


class SearchPace:
    def __init__(self, clock: Clock, share: float) -> None:
        self._clock = clock
        self._share = share
        self._free_from_s = 0.0

    async def pause(self, worked_from_s: float) -> None:
        """Pause in proportion to the time since `worked_from_s`, including waits for bookies."""
        now_s = self._clock.monotonic_s()
        worked_s = min(now_s - worked_from_s, MAX_CHARGED_S)
        self._free_from_s = max(self._free_from_s, now_s - worked_s) + worked_s / self._share
        await self._clock.sleep(self._free_from_s - now_s)
