"""How points in time are typed; spans are read by `magnetar.quantity`."""

from __future__ import annotations

import time
from datetime import datetime
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.quantity import plain_number, span_ms, span_or_none_ms

POINT: Final = "a time (2026-01-31T09:30, or milliseconds since 1970)"
WHEN: Final = f"{POINT}, or a time from now (90s, 2h, 7d)"
MIN_PLAIN_AGE_MS: Final = 3_600_000
"""A plain number is an age in milliseconds from here on. Below, whoever wrote it is more likely to
have meant seconds, and what is given up by mistake does not come back."""

_SECONDS: Final = range(1_000_000_000, 100_000_000_000)
"""Now and for long in seconds since 1970; as milliseconds they lie in its first weeks."""


def due_ms(text: str) -> int:
    """A point in time, or so long from now; raises InvalidArgument."""
    span = span_or_none_ms(text)
    return point_ms(text, WHEN) if span is None else time.time_ns() // 1_000_000 + span


def age_ms(text: str) -> int:
    """Parse the age of messages to discard; raises InvalidArgument."""
    number = plain_number(text)
    return number if isinstance(number, int) and number >= MIN_PLAIN_AGE_MS else span_ms(text)


def point_ms(text: str, meant: str) -> int:
    """As `time_ms`, where a span may be meant too: a small number is refused, since it lacks its
    unit."""
    number = plain_number(text)
    if number is not None and 0 < number < _SECONDS.start:
        span_ms(text)  # says what to write
    return time_ms(text, meant)


def time_ms(text: str, meant: str = POINT) -> int:
    """Milliseconds since 1970 of a point in time; raises InvalidArgument, which says what is
    `meant`."""
    if text.isascii() and text.isdigit():
        number = int(text)
        if number in _SECONDS:
            raise InvalidArgument(
                f"{text} looks like seconds since 1970: write milliseconds, {text}000"
            )
        return number
    try:
        return int(datetime.fromisoformat(text.strip()).timestamp() * 1000)
    except (ValueError, OverflowError):
        raise InvalidArgument(f"write {meant}; not {text!r}") from None
