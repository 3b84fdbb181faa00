"""Parses and formats policy values such as `7d`, and parses changes of the form `NAME=VALUE`."""

from collections.abc import Iterable

from magnetar.errors import InvalidArgument
from magnetar.quantity import count_of, text_of, unit_of


def parse_policy_value(name: str, value: int | bool | str) -> int | bool | str:
    """Convert a value such as `7d` or `10GB` to a number in the unit that ends the policy's name.

    Numbers, and the values of policies without a unit, are returned unchanged. Raises
    InvalidArgument if the text is not a whole number of that unit.
    """
    unit = unit_of(name)
    if unit is None or not isinstance(value, str):
        return value
    number = count_of(value, unit)
    if isinstance(number, float):
        raise InvalidArgument(f"{value!r} is not a whole number of {unit.plural}")
    return number


def format_policy_value(name: str, value: int | bool | str) -> int | bool | str:
    """Write a positive duration or size with a unit, and return any other value unchanged.

    `parse_policy_value` converts the result back to exactly the same value.
    """
    unit = unit_of(name)
    if unit is None or isinstance(value, bool | str) or value <= 0:
        return value
    return text_of(value, unit)


def policy_changes(texts: Iterable[str]) -> dict[str, int | bool | str | None]:
    """Parse `NAME=VALUE` strings. An empty value becomes None, which removes the policy.

    Integers and booleans are converted. Any other value, such as `10MB`, stays a string for the
    broker to parse. Raises InvalidArgument.
    """
    changes = {}
    for text in texts:
        name, separator, value = (part.strip() for part in text.partition("="))
        if not separator or not name:
            raise InvalidArgument(f"invalid policy change {text!r}; write NAME=VALUE")
        changes[name.lower().replace("-", "_")] = _value(value)
    return changes


def _value(text: str) -> int | bool | str | None:
    if text.lower() in ("true", "false"):
        return text.lower() == "true"
    try:
        return int(text.replace("_", ""))
    except ValueError:
        return text or None
