"""Limits concurrent work, without letting work that hangs block all other work."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class SoftLimit:
    """A first-in, first-out semaphore whose permits return by themselves after `max_hold_s`."""

    def __init__(self, permits: int, max_hold_s: float) -> None:
        self._permits = asyncio.Semaphore(permits)
        self._max_hold_s = max_hold_s

    @asynccontextmanager
    async def permit(self) -> AsyncIterator[None]:
        """Wait for a permit, and hold it until the block ends or `max_hold_s` has passed."""
        await self._permits.acquire()
        is_held = True

        def release() -> None:
            nonlocal is_held
            if is_held:
                is_held = False
                self._permits.release()

        timer = asyncio.get_running_loop().call_later(self._max_hold_s, release)
        try:
            yield
        finally:
            timer.cancel()
            release()
