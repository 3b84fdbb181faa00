"""Formats the lag of a subscription, queue or group for tables and records.

Scripts rely on the standard output that commands have had, so only a terminal gets more columns.
"""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

from magnetar.cli.printing import cell, note

if TYPE_CHECKING:
    from magnetar.admin.topic_values import Lag

_HEADINGS = ("age", "published/s", "acknowledged/s", "failed/s", "gone in")
_NOT_SHRINKING = "not shrinking"


def lag_columns(lag: Lag | None) -> dict[str, object]:
    """Return the columns, which are empty if the broker has reported no lag."""
    if lag is None:
        return dict.fromkeys(_HEADINGS, "")
    age = _duration(time.time() - lag.oldest_backlog_ms / 1000) if lag.oldest_backlog_ms else ""
    drain = _NOT_SHRINKING if lag.drain_seconds is None else _duration(lag.drain_seconds)
    rates = lag.published_per_second, lag.acknowledged_per_second, lag.failed_per_second
    return dict(zip(_HEADINGS, (age, *rates, drain if lag.backlog_messages else ""), strict=True))


def on_terminal(lag: Lag | None) -> dict[str, object]:
    return lag_columns(lag) if sys.stdout.isatty() else {}


def note_lag(name: str, lag: Lag | None) -> None:
    """Print on the standard error what `on_terminal` has left out of a backlog."""
    if lag is not None and lag.backlog_messages and not sys.stdout.isatty():
        figures = (
            _NOT_SHRINKING if value == _NOT_SHRINKING else f"{key} {cell(value)}"
            for key, value in lag_columns(lag).items()
            if value != ""
        )
        note(f"lag of {cell(name)}: {', '.join(figures)}")


def _duration(seconds: float) -> str:
    for unit, length_s in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds // length_s:,.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
