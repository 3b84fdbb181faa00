"""Finds out whether a consumer acknowledges by batch index, which no command says.

A client that does not would never acknowledge a part of a batch. So the broker guesses, and takes
the parts back if no such acknowledgement follows.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

from cachetools import FIFOCache

from magnetar.runtime.clock import Clock

CONFIRM_S: Final = 60.0
MAX_GUESSES: Final = 100_000

Guesses = FIFOCache[tuple[str, str, str], float]
"""Until when new consumers are expected to acknowledge by index.

The key has the topic, the subscription and the client's version. The time is shared so that a wrong
guess ends also if each consumer lives for less than `CONFIRM_S`.
"""


class IndexSupport:
    """What is known about one consumer. `on_timeout` is called if a guess was not confirmed."""

    def __init__(
        self,
        guesses: Guesses,
        key: tuple[str, str, str],
        *,
        clock: Clock,
        on_timeout: Callable[[], None],
    ) -> None:
        self._guesses = guesses
        self._key = key
        self._clock = clock
        self._on_timeout = on_timeout
        self._timer: asyncio.TimerHandle | None = None
        self._has_timed_out = False
        self.is_confirmed = False

    def assume(self, *, default: bool) -> bool:
        """Return whether to rely on it. `default` applies if no similar consumer came before."""
        if self.is_confirmed or self._timer is not None:
            return True
        now_s = self._clock.monotonic_s()
        until_s = self._guesses.get(self._key, inf if default else -inf)
        if self._has_timed_out or until_s <= now_s:
            return False
        self._guesses[self._key] = min(until_s, now_s + CONFIRM_S)
        self._timer = asyncio.get_running_loop().call_later(CONFIRM_S, self._time_out)
        return True

    def confirm(self) -> None:
        """Note that the consumer has acknowledged by index."""
        self.is_confirmed = True
        self.stop_waiting()

    def stop_waiting(self) -> None:
        """Note that the guess has left nothing unacknowledged."""
        self._guesses[self._key] = inf
        self.cancel_timer()

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _time_out(self) -> None:
        self._timer = None
        self._has_timed_out = True
        self._on_timeout()
