"""Reads values from a JSON payload, for expressions such as `body.order.id = 42`."""

import json

from broker.selector.lexer import MAX_NUMBER_CHARACTERS

_MAX_INDEX_DIGITS = 9


class _Fraction(str):
    """A JSON number with a fraction or an exponent, as it was written."""

    __slots__ = ()


_decode = json.JSONDecoder(parse_float=_Fraction).decode


class NotJson(Exception):
    """The payload is not a JSON document in UTF-8."""


def parse_document(payload: bytes) -> object:
    """Parse a payload, which may start with a byte order mark. Raises NotJson."""
    try:
        return _decode(payload.decode().removeprefix("\ufeff"))
    except ValueError, RecursionError:
        raise NotJson from None


def text_at(document: object, path: tuple[str, ...]) -> str | None:
    """Return the value at `path` as text, or None if it is missing or null.

    An expression converts this text as it converts a property, so `42` and `"42"` are equal. An
    object reads as `{}` and an array as `[]`, so that `IS NOT NULL` finds them.
    """
    value = document
    for step in path:
        if isinstance(value, dict):
            value = value.get(step)
        elif isinstance(value, list) and _is_index(step) and int(step) < len(value):
            value = value[int(step)]
        else:
            return None
    if isinstance(value, _Fraction) and len(value) > MAX_NUMBER_CHARACTERS:
        return repr(float(value))  # an expression would not read the whole text as a number
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    return "{}" if isinstance(value, dict) else "[]" if isinstance(value, list) else repr(value)


def _is_index(step: str) -> bool:
    return step.isascii() and step.isdigit() and len(step) <= _MAX_INDEX_DIGITS
