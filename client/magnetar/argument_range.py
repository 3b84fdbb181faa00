"""Checks numeric arguments of the SDK."""

from __future__ import annotations

from magnetar.errors import InvalidArgument


def check_range(name: str, value: object, least: int, most: int) -> None:
    """Raise InvalidArgument unless the value is an integer from `least` to `most`."""
    if isinstance(value, bool) or not isinstance(value, int) or not least <= value <= most:
        raise InvalidArgument(
            f"{name} must be an integer from {least:,} to {most:,}, not {value!r}"
        )
