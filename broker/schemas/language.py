"""The interface of a parsed schema, and the limits that bound the work on untrusted input."""

import json
from typing import Any, Final, Self

from magnetar.confluent_prefix import ID_END

MAX_DEPTH: Final = 100
"""The maximum nesting of a definition's JSON. A nested Avro record takes three or four levels."""
MAX_ITEMS: Final = 2_000
"""The maximum length of a list or object in a definition, such as the fields of a record."""
MAX_VALUES: Final = 20_000
"""The maximum number of JSON values in a definition."""


class TooComplex(ValueError):
    """A comparison or a payload needs more steps than it may take."""


class Mismatch(ValueError):
    """A value does not fit its schema."""


class Steps:
    """Counts down the steps that one comparison or decoding may still take."""

    def __init__(self, left: int) -> None:
        self._left = left

    def take(self, count: int = 1) -> None:
        """Count steps. Raises TooComplex when the limit is exceeded."""
        self._left -= count
        if self._left < 0:
            raise TooComplex


class Parsed:
    """A valid schema. This base class serves the primitive types, which have no definition."""

    def why_unreadable(self, writer: Self, steps: Steps) -> str:
        """Return why this schema cannot read all that `writer` writes, or "" if it can."""
        return ""

    def converting(self) -> Self:
        """Return this schema for a reader that decodes values in the units of their writer."""
        return self

    def decode(self, payload: bytes, steps: Steps) -> object:
        """Return a payload as JSON values. Raises any exception if that is impossible."""
        raise ValueError("the type has no binary encoding of records")

    def decode_prefixed(self, payload: bytes, steps: Steps) -> object:
        """Like `decode`, for a payload that starts with Confluent's prefix."""
        return self.decode(payload[ID_END:], steps)

    def encode(self, value: Any, steps: Steps) -> bytes:
        """Check JSON values, and return their binary encoding if the type has one.

        Raises Mismatch or TooComplex.
        """
        return b""

    def position(self) -> bytes:
        """Return what follows the id in Confluent's prefix for the result of `encode`."""
        return b""


def parse_json(definition: str) -> Any:
    """Parse a definition within the limits. Raises ValueError or RecursionError."""
    document = json.loads(definition)
    level, count = [document], 0
    for _ in range(MAX_DEPTH):
        parts = [one for one in level if isinstance(one, dict | list)]
        if any(len(one) > MAX_ITEMS for one in parts):
            raise ValueError(f"a list or object has more than {MAX_ITEMS:,} items")
        level = [item for one in parts for item in (one.values() if type(one) is dict else one)]
        if (count := count + len(level)) > MAX_VALUES:
            raise ValueError(f"it has more than {MAX_VALUES:,} JSON values")
        if not level:
            return document
    raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")


def at_field(path: tuple[str, ...], problem: str) -> str:
    """Return the text of a problem, preceded by the field's path."""
    return f"field {'.'.join(path)!r} {problem}" if path else f"the value {problem}"
