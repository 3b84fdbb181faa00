"""Converts a `datetime` to the milliseconds since the epoch that brokers use."""

from datetime import datetime

from magnetar.errors import InvalidArgument


def as_epoch_ms[Other](value: datetime | Other) -> int | Other:
    """Convert a datetime, and return any other value unchanged."""
    return epoch_ms(value) if isinstance(value, datetime) else value


def epoch_ms(value: datetime) -> int:
    """Convert a datetime, which is in local time if it is naive. Raises InvalidArgument."""
    try:
        time_ms = round(value.timestamp() * 1000)
    except OverflowError, ValueError, OSError:
        time_ms = 0
    if time_ms <= 0:
        raise InvalidArgument(f"the time {value} is out of range; give one from 1970 on")
    return time_ms
