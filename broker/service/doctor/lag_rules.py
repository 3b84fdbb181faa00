"""Tells from a lag whether consumers are slow or stuck, and puts its rates into words."""

from typing import Final

from broker.service.doctor.findings import LAGGING_S
from broker.topic.traffic import WINDOW_S
from magnetar.admin.topic_values import Lag, SubscriptionStats
from magnetar.quantity import duration

MIN_SILENCE_S: Final = 10
SILENT_INTERVALS: Final = 10
"""Consumers are stuck after this many of their usual intervals between acknowledgements."""
KEEPING_UP: Final = 0.8
"""The share of the published rate from which consumers count as keeping up."""


def silence_s(stats: SubscriptionStats, now_ms: int) -> float:
    """Return for how long the consumers are known to have had a message, and acknowledged none."""
    measured_ms = stats.lag.measured_since_ms if stats.lag else 0
    since_ms = max(stats.last_acknowledged_ms, stats.oldest_backlog_ms, measured_ms)
    return (now_ms - (since_ms or now_ms)) / 1000


def is_stuck(stats: SubscriptionStats, now_ms: int) -> bool:
    """Permits do not matter, because a slow worker has none left either."""
    limit_s: float = LAGGING_S
    if stats.lag is not None:
        rate = stats.lag.acknowledged_per_second
        limit_s = min(max(SILENT_INTERVALS / rate if rate else 0, MIN_SILENCE_S), limit_s)
    return silence_s(stats, now_ms) >= limit_s


def is_overtaken(stats: SubscriptionStats, now_ms: int) -> bool:
    """Return whether an old backlog is only a few messages, while most later ones are done."""
    lag = stats.lag
    if lag is None or stats.filtered_messages:
        return False
    if lag.acknowledged_per_second < KEEPING_UP * lag.published_per_second:
        return False
    is_old = 0 < stats.oldest_backlog_ms <= now_ms - WINDOW_S * 1000
    measured_s = min((now_ms - lag.measured_since_ms) / 1000, WINDOW_S)
    return is_old and stats.backlog_messages < lag.published_per_second * measured_s / 2


def rates(lag: Lag, verb: str = "acknowledged") -> str:
    text = (
        f"per second, {_rate(lag.published_per_second)} messages are published and"
        f" {_rate(lag.acknowledged_per_second)} {verb}"
    )
    if lag.failed_per_second:
        text += f", and {_rate(lag.failed_per_second)} deliveries fail"
    if lag.drain_seconds is None:
        return f"{text}, so the backlog does not shrink"
    return f"{text}, so the backlog is gone in about {duration(max(lag.drain_seconds, 1))}"


def _rate(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 or not value else f"{value:.{1 if value >= 0.1 else 2}f}"
