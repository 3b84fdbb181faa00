"""The timeout of an attempt, which keeps waiting for a broker that is slow but responds."""

import asyncio
from collections.abc import Callable
from types import TracebackType
from typing import Final

CHECKS_PER_TIMEOUT: Final = 4


class SilenceTimeout:
    """Raises TimeoutError after `silence_s` without a frame, and at the latest after `limit_s`.

    `frames` returns the number of frames that the broker has sent.
    """

    def __init__(
        self, *, silence_s: float, limit_s: float, frames: Callable[[], int] = int
    ) -> None:
        self.silence_s = silence_s
        self._frames = frames
        self._timeout = asyncio.timeout(limit_s)

    async def __aenter__(self) -> SilenceTimeout:
        await self._timeout.__aenter__()
        self._loop = asyncio.get_running_loop()
        self._seen = self._frames()
        self._heard_s = self._loop.time()
        self._timer = self._loop.call_later(self.silence_s / CHECKS_PER_TIMEOUT, self._check)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._timer.cancel()
        await self._timeout.__aexit__(kind, error, traceback)

    def follow(self, frames: Callable[[], int]) -> None:
        """Count the frames of another call from now on."""
        self._frames = frames
        self._seen = frames()

    def disable(self) -> None:
        self._timer.cancel()
        self._timeout.reschedule(None)

    def _check(self) -> None:
        now_s = self._loop.time()
        if (frames := self._frames()) != self._seen:
            self._seen = frames
            self._heard_s = now_s
        left_s = self._heard_s + self.silence_s - now_s
        if left_s > 0.001:
            wait_s = min(left_s, self.silence_s / CHECKS_PER_TIMEOUT)
            self._timer = self._loop.call_later(wait_s, self._check)
        elif not self._timeout.expired():
            self._timeout.reschedule(now_s)
