"""Measures how fast the backlog of one subscription or other consumer grows and shrinks.

The hot paths only count. The broker's maintenance samples the totals, and a rate is computed on
demand, over the same minute as those of `traffic`.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from broker.topic.traffic import WINDOW_S
from magnetar.admin.topic_values import Lag
from magnetar.runtime.clock import Clock

MIN_SAMPLE_INTERVAL_S: Final = 4.0


class LagTotals(NamedTuple):
    """Numbers of messages that only grow while the topic is loaded."""

    published: int
    """It includes replicated messages, and delayed ones that are due."""
    acknowledged: int
    failed: int = 0


class LagMeter:
    __slots__ = ("_clock", "_samples", "_since_ms")

    def __init__(self, totals: LagTotals, clock: Clock) -> None:
        self._clock = clock
        self.restart(totals)

    def restart(self, totals: LagTotals) -> None:
        """Leave the time until now out of the rates."""
        self._since_ms = self._clock.wall_ms()
        self._samples = [(self._clock.monotonic_s(), totals)]

    def sample(self, totals: LagTotals) -> None:
        samples, now_s = self._samples, self._clock.monotonic_s()
        if now_s - samples[-1][0] >= MIN_SAMPLE_INTERVAL_S:
            samples.append((now_s, totals))
            while samples[0][0] <= now_s - WINDOW_S:
                del samples[0]

    def read(self, totals: LagTotals, backlog: Lag) -> Lag:
        """Add the rates to a backlog's size and age."""
        now_s = self._clock.monotonic_s()
        recent = (one for one in self._samples if one[0] > now_s - WINDOW_S)
        then_s, before = next(recent, self._samples[-1])
        elapsed_s = max(now_s - then_s, 1.0)
        published, acknowledged, failed = (
            max(now - then, 0) / elapsed_s for now, then in zip(totals, before, strict=True)
        )
        return _with_forecast(
            replace(
                backlog,
                published_per_second=published,
                acknowledged_per_second=acknowledged,
                failed_per_second=failed,
                measured_since_ms=self._since_ms,
            )
        )


def unloaded_lag(backlog: Lag) -> Lag:
    """Return the lag in an unloaded topic, to which nobody publishes and acknowledges."""
    return _with_forecast(backlog)


def sum_of_lags(partitions: Sequence[Lag | None]) -> Lag | None:
    """Sum one or more partitions. The sum is unknown if the lag of any of them is."""
    known = [one for one in partitions if one is not None]
    if len(known) < len(partitions):
        return None
    return _with_forecast(
        Lag(
            backlog_messages=sum(one.backlog_messages for one in known),
            oldest_backlog_ms=_earliest(known, lambda one: one.oldest_backlog_ms),
            published_per_second=sum(one.published_per_second for one in known),
            acknowledged_per_second=sum(one.acknowledged_per_second for one in known),
            failed_per_second=sum(one.failed_per_second for one in known),
            measured_since_ms=_earliest(known, lambda one: one.measured_since_ms),
            is_upper_bound=any(one.is_upper_bound for one in known),
        )
    )


def _earliest(lags: Sequence[Lag], time_ms: Callable[[Lag], int]) -> int:
    return min(filter(None, map(time_ms, lags)), default=0)


def _with_forecast(lag: Lag) -> Lag:
    if not lag.backlog_messages:
        return replace(lag, drain_seconds=0.0)
    shrinking = round(lag.acknowledged_per_second - lag.published_per_second, 6)
    return replace(lag, drain_seconds=lag.backlog_messages / shrinking) if shrinking > 0 else lag
