"""Parses policy changes of the form `NAME=VALUE`."""

from __future__ import annotations

from collections.abc import Iterable

from magnetar.errors import InvalidArgument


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
