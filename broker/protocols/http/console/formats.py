"""Formats and parses the numbers and times of the console. All times are in UTC."""

from datetime import UTC, datetime, timedelta
from typing import Final

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.quantity import span_or_none_ms

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_LAST_MS: Final = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _MILLISECOND


def number(value: float) -> str:
    """Format a count, or a rate with one decimal while it is small. -1 means unknown."""
    if value < 0:
        return "unknown"
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.1f}"


def time(time_ms: int) -> str:
    try:
        return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except OverflowError, ValueError, OSError:
        return f"{time_ms} ms"


def exact_time(time_ms: int) -> str:
    """Return the text that `parse_time` reads as this time."""
    return (_EPOCH + min(time_ms, _LAST_MS) * _MILLISECOND).isoformat()


def parse_time(text: str, now_ms: int, *, ahead: bool = False) -> int:
    """Parse `now`, a date and time, or a duration before now, or with `ahead` after now.

    Returns milliseconds since the epoch, or 0 for an empty text. Raises InvalidArgument.
    """
    if not text:
        return 0
    if text.lower() == "now":
        return now_ms
    if (span_ms := span_or_none_ms(text)) is not None:
        return min(max(now_ms + (span_ms if ahead else -span_ms), 1), 1 << 62)
    try:
        found = datetime.fromisoformat(text.removesuffix("UTC").strip())
        return max((found.replace(tzinfo=found.tzinfo or UTC) - _EPOCH) // _MILLISECOND, 1)
    except ValueError, OverflowError:
        raise InvalidArgument(
            f"invalid time {quoted(text)}; write a duration such as 30m, or a time in UTC such as"
            " 2026-01-31 09:30"
        ) from None
