"""Encodes and validates stored records. A record is compact JSON with a format version in the field
`v`.

A record in a newer format is refused. In a supported format, unknown fields are kept and written
back. An older process therefore does not remove fields that a newer process added.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from magnetar.errors import InvalidFrame, NotSupported

type Json = "bool | int | float | str | list[Json] | dict[str, Json] | None"

FORMAT_VERSION: Final = 1


def encode_record(
    fields: Mapping[str, Json],
    unknown: Mapping[str, Json] | None = None,
    version: int = FORMAT_VERSION,
) -> bytes:
    """Encode fields as a record. The same fields always give the same bytes."""
    whole = {**(unknown or {}), **fields, "v": version}
    return json.dumps(whole, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


class RecordReader:
    """Reads typed fields from a stored JSON record.

    `newest` is the highest format version that the caller supports. Raises InvalidFrame for
    malformed data, and NotSupported for a newer format.
    """

    def __init__(self, kind: str, value: bytes, newest: int = FORMAT_VERSION) -> None:
        self._kind = kind
        try:
            parsed: Any = json.loads(value)
        except ValueError as error:
            raise InvalidFrame(f"the stored {kind} record is not JSON: {error}") from error
        version = parsed.get("v") if isinstance(parsed, dict) else None
        if not isinstance(version, int) or isinstance(version, bool) or version < 1:
            raise InvalidFrame(f"the stored {kind} record has no format version")
        if version > newest:
            raise NotSupported(
                f"the stored {kind} record has format {version}, but this release reads only up to"
                f" {newest}; upgrade this process"
            )
        self._fields: dict[str, Any] = {k: v for k, v in parsed.items() if k != "v"}

    @classmethod
    def nested(cls, kind: str, fields: Any) -> RecordReader:
        """Return a reader for an object inside a record. Such an object has no format version."""
        reader = cls.__new__(cls)
        reader._kind = kind
        if not isinstance(fields, dict):
            raise InvalidFrame(f"the stored {kind} is not an object")
        reader._fields = dict(fields)
        return reader

    def take(self, name: str) -> Any:
        """Remove and return a field of any type, or None if it is absent."""
        return self._fields.pop(name, None)

    def text(self, name: str, default: str | None = None) -> str:
        value = self._fields.pop(name, default)
        if not isinstance(value, str):
            raise self.malformed(name)
        return value

    def number(self, name: str, default: int | None = None) -> int:
        value = self._fields.pop(name, default)
        if not isinstance(value, int) or isinstance(value, bool):
            raise self.malformed(name)
        return value

    def flag(self, name: str, default: bool = False) -> bool:
        value = self._fields.pop(name, default)
        if not isinstance(value, bool):
            raise self.malformed(name)
        return value

    def items(self, name: str) -> list[Any]:
        """Remove and return a list field, or an empty list if it is absent."""
        value = self._fields.pop(name, [])
        if not isinstance(value, list):
            raise self.malformed(name)
        return value

    def texts(self, name: str) -> tuple[str, ...]:
        values = self.items(name)
        if not all(isinstance(value, str) for value in values):
            raise self.malformed(name)
        return tuple(values)

    def numbers(self, name: str) -> tuple[int, ...]:
        values = self.items(name)
        if not all(isinstance(value, int) and not isinstance(value, bool) for value in values):
            raise self.malformed(name)
        return tuple(values)

    def mapping(self, name: str) -> dict[str, Any]:
        value = self._fields.pop(name, {})
        if not isinstance(value, dict):
            raise self.malformed(name)
        return value

    def properties(self, name: str = "properties") -> tuple[tuple[str, str], ...]:
        """Remove a field that maps strings to strings, and return its pairs sorted by key."""
        value = self.mapping(name)
        if not all(isinstance(text, str) for text in value.values()):
            raise self.malformed(name)
        return tuple(sorted(value.items()))

    def rest(self) -> dict[str, Any]:
        """Return the fields that were not read, so that they can be written back unchanged."""
        return dict(self._fields)

    def malformed(self, name: str) -> InvalidFrame:
        return InvalidFrame(f"field {name!r} of the stored {self._kind} is missing or malformed")
