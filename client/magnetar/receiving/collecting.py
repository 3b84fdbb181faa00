"""Delays acknowledgements that are not awaited, so that they are sent together."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from magnetar.runtime.clock import Clock


class AcknowledgementGrouper:
    """Keeps one consumer's acknowledgement requests `interval_s` apart.

    Each request costs the broker a write to its bookies. `flush` is called when the held
    acknowledgements must be sent.
    """

    def __init__(self, clock: Clock, interval_s: float, flush: Callable[[], None]) -> None:
        self._clock = clock
        self._interval_s = interval_s
        self._flush = flush
        self._sent_s = -inf
        self._timer: asyncio.TimerHandle | None = None

    @property
    def holds(self) -> bool:
        """Whether acknowledgements are being held."""
        return self._timer is not None

    def hold(self) -> bool:
        """Hold acknowledgements until `flush` is called. Return False if they must be sent now."""
        if self._timer is None:
            left_s = self._sent_s + self._interval_s - self._clock.monotonic_s()
            if left_s <= 0:
                return False
            self._timer = asyncio.get_running_loop().call_later(left_s, self._on_timer)
        return True

    def sent(self) -> None:
        """Record that all acknowledgements, including held ones, were just sent."""
        self.stop()
        self._sent_s = self._clock.monotonic_s()

    def stop(self) -> None:
        """Stop holding acknowledgements, without calling `flush`."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        self._sent_s = -inf
        self._flush()
