"""A timeout that is cheap to restart."""

import asyncio
from collections.abc import Callable


class IdleTimer:
    """Calls `on_expired` once `timeout_s` has passed since the last `restart`.

    A restart only moves the deadline, so it sets no timer of the event loop while one is pending.
    """

    def __init__(self, timeout_s: float, on_expired: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeout_s = timeout_s
        self._on_expired = on_expired
        self._timer: asyncio.TimerHandle | None = None
        self._deadline_s = 0.0
        self.has_expired = False

    def restart(self) -> None:
        self._deadline_s, self.has_expired = self._loop.time() + self._timeout_s, False
        if self._timer is None:
            self._set()

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _set(self) -> None:
        self._timer = self._loop.call_at(self._deadline_s, self._ring, self._deadline_s)

    def _ring(self, set_for_s: float) -> None:
        if set_for_s < self._deadline_s:
            self._set()
        else:
            self._timer, self.has_expired = None, True
            self._on_expired()
