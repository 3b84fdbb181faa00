"""Checks numeric arguments of the SDK."""

from magnetar.errors import InvalidArgument


def check_range(name: str, value: object, minimum: int, maximum: int) -> None:
    """Raise InvalidArgument unless the value is an integer from `minimum` to `maximum`."""
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        raise InvalidArgument(
            f"{name} must be an integer from {minimum:,} to {maximum:,}, not {value!r}"
        )
