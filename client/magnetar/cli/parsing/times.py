"""Parses points in time and ages. `magnetar.quantity` parses durations."""

import re
import time
from datetime import datetime
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.quantity import plain_number, span_ms, span_or_none_ms

POINT: Final = "a time (2026-01-31T09:30, or milliseconds since 1970)"
WHEN: Final = f"{POINT}, or a time from now (90s, 2h, 7d)"
PAST: Final = f"{POINT}, or an age (90s, 2h, 7d)"
MIN_PLAIN_AGE_MS: Final = 3_600_000
"""The smallest number without a unit that is accepted as an age in milliseconds.

Commands permanently discard the messages that are older than the given age. A smaller number was
probably meant as seconds, and reading it as milliseconds would discard too many messages.
"""

_SECONDS: Final = range(1_000_000_000, 100_000_000_000)
"""Timestamps that were probably given in seconds instead of milliseconds."""


def due_ms(text: str) -> int:
    """Parse a point in time or a delay from now, as epoch milliseconds. Raises InvalidArgument."""
    span = span_or_none_ms(text)
    return point_ms(text, WHEN) if span is None else time.time_ns() // 1_000_000 + span


def past_ms(text: str) -> int:
    """Parse a point in time or an age, as epoch milliseconds. Raises InvalidArgument."""
    span = span_or_none_ms(text.strip())
    found = point_ms(text.strip(), PAST) if span is None else time.time_ns() // 1_000_000 - span
    return max(found, 1)  # 0 means no limit


def age_ms(text: str) -> int:
    """Parse the age of messages to discard. Raises InvalidArgument."""
    number = plain_number(text)
    return number if isinstance(number, int) and number >= MIN_PLAIN_AGE_MS else span_ms(text)


def point_ms(text: str, meant: str) -> int:
    """Parse an ISO 8601 time or a timestamp, and return milliseconds since the epoch.

    Unlike `time_ms`, this refuses a small number such as `30`, which is probably a duration without
    its unit. `meant` describes the accepted formats for the error message.
    """
    number = plain_number(text)
    if number is not None and 0 < number < _SECONDS.start:
        span_ms(text)  # raises, and suggests a unit
    return time_ms(text, meant)


def time_ms(text: str, meant: str = POINT) -> int:
    """Parse an ISO 8601 time or a timestamp, and return milliseconds since the epoch.

    A time is local unless it ends in an offset, `Z` or `UTC`. Raises InvalidArgument. `meant`
    describes the accepted formats for the error message.
    """
    if text.isascii() and text.isdigit():
        number = int(text)
        if number in _SECONDS:
            raise InvalidArgument(
                f"invalid time {text}: it looks like seconds since 1970; write it in milliseconds,"
                f" as {text}000"
            )
        return number
    try:
        found = datetime.fromisoformat(re.sub(r" ?UTC$", "Z", text.strip()))
        return round(found.timestamp() * 1000)
    except ValueError, OverflowError:
        raise InvalidArgument(f"invalid value {text!r}; expected {meant}") from None
