"""Delays acknowledgements that are not awaited, so that they are sent together."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

from magnetar.runtime.clock import Clock

MIN_DEFAULT_MS: Final = 50
MAX_DEFAULT_MS: Final = 500
DEFAULT_MS_PER_PARTITION: Final = 5
"""Each partition stores its own acknowledgements, so a consumer of many groups them for longer."""


class AcknowledgementGrouper:
    """Delays one consumer's acknowledgements, to send at most one request per interval.

    This saves work, because each request costs the broker a write to its bookies. The `flush`
    callback is called when the delayed acknowledgements must be sent. If `interval_ms` is None, the
    interval depends on the number of partitions.
    """

    def __init__(self, clock: Clock, interval_ms: int | None, flush: Callable[[], None]) -> None:
        self._clock = clock
        self._chosen_ms = interval_ms
        self.set_partitions(1)
        self._flush = flush
        self._sent_s = -inf
        self._timer: asyncio.TimerHandle | None = None

    def set_partitions(self, count: int) -> None:
        """Set the number of partitions and topics that the application's consumer has."""
        default_ms = min(max(count * DEFAULT_MS_PER_PARTITION, MIN_DEFAULT_MS), MAX_DEFAULT_MS)
        self._interval_s = (default_ms if self._chosen_ms is None else self._chosen_ms) / 1000

    @property
    def holds(self) -> bool:
        """Whether acknowledgements are being delayed until the grouping interval ends."""
        return self._timer is not None

    def hold(self) -> bool:
        """Schedule the `flush` callback for the end of the grouping interval, and return True.

        If the interval has already ended, return False. The caller must then send the
        acknowledgements itself.
        """
        if self._timer is None:
            left_s = self._sent_s + self._interval_s - self._clock.monotonic_s()
            if left_s <= 0:
                return False
            self._timer = asyncio.get_running_loop().call_later(left_s, self._on_timer)
        return True

    def sent(self) -> None:
        """Record that all pending acknowledgements were just sent, which starts a new interval."""
        self.stop()
        self._sent_s = self._clock.monotonic_s()

    def stop(self) -> None:
        """Cancel the grouping timer, without calling `flush`."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        self._sent_s = -inf
        self._flush()
