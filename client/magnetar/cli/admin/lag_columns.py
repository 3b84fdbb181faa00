"""Formats the lag of a subscription, queue or group for tables and records."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from magnetar.admin.topic_values import Lag

_HEADINGS = ("age", "published/s", "acknowledged/s", "failed/s", "gone in")


def lag_columns(lag: Lag | None) -> dict[str, object]:
    """Return the columns, which are empty if the broker has reported no lag."""
    if lag is None:
        return dict.fromkeys(_HEADINGS, "")
    age = _duration(time.time() - lag.oldest_backlog_ms / 1000) if lag.oldest_backlog_ms else ""
    drain = "not shrinking" if lag.drain_seconds is None else _duration(lag.drain_seconds)
    rates = lag.published_per_second, lag.acknowledged_per_second, lag.failed_per_second
    return dict(zip(_HEADINGS, (age, *rates, drain if lag.backlog_messages else ""), strict=True))


def _duration(seconds: float) -> str:
    for unit, length_s in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds // length_s:,.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
