"""Formats the lag of a subscription, queue or group for tables and records."""

import time
from typing import TYPE_CHECKING

from magnetar.quantity import duration

if TYPE_CHECKING:
    from magnetar.admin.topic_values import Lag

_HEADINGS = ("age", "published/s", "acknowledged/s", "failed/s", "gone in")


def bounded(words: str, messages: int) -> int | str:
    """Return the cell of a count, which is text if words such as "up to " precede it."""
    return f"{words}{messages:,}" if words else messages


def lag_columns(lag: Lag | None) -> dict[str, object]:
    """Return the columns, which are empty if the broker has reported no lag."""
    if lag is None:
        return dict.fromkeys(_HEADINGS, "")
    age = duration(time.time() - lag.oldest_backlog_ms / 1000) if lag.oldest_backlog_ms else ""
    drain = "not shrinking" if lag.drain_seconds is None else duration(lag.drain_seconds)
    rates = lag.published_per_second, lag.acknowledged_per_second, lag.failed_per_second
    return dict(zip(_HEADINGS, (age, *rates, drain if lag.backlog_messages else ""), strict=True))
