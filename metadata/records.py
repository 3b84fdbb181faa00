"""The stored records. A record is compact JSON with a format version in the field `v`.

A record in a newer format is refused. In a supported format, unknown fields are kept and written
back. An older process therefore does not remove fields that a newer process added.

A record is declared once, as a dataclass with the annotations of `metadata.declarations`.
`RecordCodec` derives its JSON. Whatever reads a record raises InvalidFrame if it is malformed, and
NotSupported if its format is newer.
"""

import json
from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

from magnetar.errors import InvalidFrame, NotSupported
from metadata.json_forms import MalformedField, ObjectPlan, form_of, object_plan

type Json = "bool | int | float | str | list[Json] | dict[str, Json] | None"

FORMAT_VERSION: Final = 1

_to_text: Final = json.JSONEncoder(
    sort_keys=True, separators=(",", ":"), ensure_ascii=False, check_circular=False
).encode


def encode_record(fields: Mapping[str, Json], version: int = FORMAT_VERSION) -> bytes:
    """Encode fields as a record. The same fields always give the same bytes."""
    return _to_text({**fields, "v": version}).encode()


def decode_record(kind: str, value: bytes, newest: int = FORMAT_VERSION) -> dict[str, Any]:
    """Return the unchecked fields of a record whose format version is at most `newest`."""
    try:
        fields: dict[str, Any] = json.loads(value)
    except ValueError as error:
        raise InvalidFrame(f"the stored {kind} record is not JSON: {error}") from error
    version = fields.pop("v", None) if isinstance(fields, dict) else None
    if type(version) is not int or version < 1:
        raise InvalidFrame(f"the stored {kind} record has no format version")
    if version > newest:
        raise NotSupported(
            f"the stored {kind} record has format {version}, but this release reads only up to"
            f" {newest}; upgrade this process"
        )
    return fields


def decode_field[T](kind: str, value: bytes, key: str, hint: type[T], absent: Json = None) -> T:
    """Decode one field of a record. It is required, unless `absent` gives the JSON to assume."""
    stored = decode_record(kind, value).get(key, absent)
    hashable_hint: Any = hint
    try:
        field: T = form_of(hashable_hint).read(stored)
    except ValueError:
        raise malformed(kind, key) from None
    return field


def malformed(kind: str, key: str) -> InvalidFrame:
    return InvalidFrame(f"field {key!r} of the stored {kind} is missing or malformed")


class RecordCodec[T]:
    """The encoder and decoder of the records that a dataclass or a named tuple declares.

    `kind` names the record in errors, and `newest` is the highest format version that is read.
    """

    def __init__(self, kind: str, declared: type[T], newest: int = FORMAT_VERSION) -> None:
        self._kind = kind
        self._declared: Any = declared
        self._newest = newest

    @cached_property
    def _plan(self) -> ObjectPlan:
        # It is built at the first use, so that imports stay fast.
        return object_plan(self._declared)

    def encode(self, record: T, version: int = FORMAT_VERSION) -> bytes:
        fields = self._plan.write(record)
        fields["v"] = version
        return _to_text(fields).encode()

    def decode(self, value: bytes, **not_stored: object) -> T:
        return self.from_fields(decode_record(self._kind, value, self._newest), **not_stored)

    def to_fields(self, record: T) -> dict[str, Json]:
        return self._plan.write(record)

    def from_fields(self, fields: dict[str, Any], **not_stored: object) -> T:
        try:
            record: T = self._plan.read(fields, not_stored)
        except MalformedField as error:
            raise malformed(self._kind, str(error)) from None
        return record
