"""Spreads the takeovers from unresponsive brokers over time, in waves."""

from collections import OrderedDict
from typing import Final, NamedTuple

from broker.settings import BrokerLimits
from magnetar.runtime.clock import Clock
from metadata.topics import Owner

WAVE_INTERVAL_S: Final = 0.25
"""Loads that start together share their frames to bookies and their metadata requests."""


class _Takeover(NamedTuple):
    former: Owner
    start_s: float


class TakeoverLimiter:
    """Limits takeovers with a token bucket for all topics and a minimum interval per topic."""

    def __init__(self, limits: BrokerLimits, clock: Clock) -> None:
        self._limits = limits
        self._clock = clock
        self._tokens = limits.takeovers_per_second
        """Negative while takeovers wait for their wave."""
        self._filled_s = clock.monotonic_s()
        self._last_wave_s = self._filled_s
        self._recent: OrderedDict[str, _Takeover] = OrderedDict()

    def schedule(self, topic: str, former: Owner, *, max_wait_s: float) -> float | None:
        """Return when the topic may be taken from `former`, or None if a limit forbids it.

        All requests for the same takeover get the same time, and cost one token.
        """
        now_s = self._clock.monotonic_s()
        oldest_s = now_s - self._limits.takeover_pause_s
        while self._recent and next(iter(self._recent.values())).start_s <= oldest_s:
            self._recent.popitem(last=False)
        if (recent := self._recent.get(topic)) is not None:
            return recent.start_s if recent.former == former else None
        rate = self._limits.takeovers_per_second
        self._tokens = min(rate, self._tokens + (now_s - self._filled_s) * rate)
        self._filled_s = now_s
        wait_s = (1 - self._tokens) / rate
        if wait_s > max_wait_s:
            return None
        self._tokens -= 1
        start_s = now_s if wait_s <= 0 else self._wave_after(now_s + wait_s)
        self._recent[topic] = _Takeover(former, start_s)
        return start_s

    def _wave_after(self, earliest_s: float) -> float:
        if self._last_wave_s < earliest_s:
            self._last_wave_s = earliest_s + WAVE_INTERVAL_S
        return self._last_wave_s
