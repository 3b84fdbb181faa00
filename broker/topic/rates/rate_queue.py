"""Shares a dispatch rate among dispatchers, which are served in rotation."""

import asyncio
from collections.abc import Callable
from typing import Final

from broker.topic.rates.rate import Limit, Rate
from magnetar.runtime.clock import Clock

MIN_PAUSE_S: Final = 0.02
"""The minimum time that a throttled dispatcher waits for tokens.

With shorter waits, a high rate would be delivered in frames of only one message each.
"""

Resume = Callable[[], None]


class RateQueue:
    """A dispatch rate limit, and the queue of dispatchers that are waiting for its tokens.

    Each dispatcher is represented by its `resume` callback, and is queued at most once.
    """

    __slots__ = ("_clock", "_running", "_timer", "_waiting", "rate")

    def __init__(self, limit: Limit, clock: Clock) -> None:
        self._clock = clock
        self.rate = Rate(limit, clock.monotonic_s())
        self._waiting: dict[Resume, None] = {}
        self._running: Resume | None = None
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, resume: Resume) -> bool:
        return resume in self._waiting

    def follow(self, limit: Limit) -> None:
        """Change the rate limit.

        A change empties the queue of waiting dispatchers, so the caller must wake the dispatchers.
        Passing the current limit leaves the queue as it is.
        """
        if limit != self.rate.limit:
            self.rate = Rate(limit, self._clock.monotonic_s())
            for resume in list(self._waiting):
                self.leave(resume)

    def set_share(self, messages: float, size_bytes: float) -> None:
        """Allow only this part of the limit per second. The dispatchers stay queued."""
        self.rate.set_share(messages, size_bytes, self._clock.monotonic_s())
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._serve_later()

    def admits(self, resume: Resume) -> bool:
        """Return whether a dispatcher may run now.

        If it may not, the dispatcher's callback `resume` is queued to be called later.
        """
        if (resume == self._running or not self._waiting) and not self._wait_s():
            return True
        self._join(resume)
        return False

    def spend(self, resume: Resume, messages: int, size_bytes: int) -> bool:
        """Take the tokens for a delivery, and return whether the dispatcher may continue.

        If the tokens are used up, the dispatcher's callback `resume` is queued to be called later.
        """
        now_s = self._clock.monotonic_s()
        exhausted = self.rate.affordable(messages + 1, size_bytes / messages) <= messages
        self.rate.take(messages, size_bytes, now_s)
        if exhausted:
            self._join(resume)
        return not exhausted

    def leave(self, resume: Resume) -> None:
        self._waiting.pop(resume, None)
        if not self._waiting and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _wait_s(self) -> float:
        return self.rate.wait_s(1, self._clock.monotonic_s())

    def _join(self, resume: Resume) -> None:
        self._waiting[resume] = None
        self._serve_later()

    def _serve_later(self) -> None:
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(
                max(self._wait_s(), MIN_PAUSE_S), self._serve
            )

    def _serve(self) -> None:
        self._timer = None
        # A dispatcher that uses up the tokens joins the end of the queue, which sets the timer.
        try:
            while self._waiting and self._timer is None and not self._wait_s():
                self._running = resume = next(iter(self._waiting))
                del self._waiting[resume]
                resume()
        finally:
            self._running = None
            self._serve_later()
