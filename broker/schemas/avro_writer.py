"""Encodes JSON values in Avro's binary form. The library's writer has no limit on its work."""

from base64 import b64decode
from io import BytesIO
from math import isfinite
from struct import pack
from typing import Any, Final

from avro import io

from broker.schemas.language import Mismatch, Steps, at_field
from broker.schemas.logical_values import LOGICAL_TYPE, avro_bytes
from magnetar.abridge import quoted

_BITS: Final = {"int": 31, "long": 63}
_FLOATS: Final = {"float": "<f", "double": "<d"}
Path = tuple[str, ...]


class AvroWriter:
    """Takes values in the form in which `decoding` shows them. Its methods raise Mismatch.

    With `is_json`, the schema describes JSON, which may have further fields. The bytes are then
    meaningless.
    """

    def __init__(self, steps: Steps, *, is_json: bool) -> None:
        self._steps = steps
        self._is_json = is_json

    def encode(self, schema: Any, value: Any, path: Path = ()) -> bytes:
        self._steps.take()
        kind = schema.type
        if kind == "union":
            return self._union(schema, value, path)
        if kind == "record" and self._is_json and not schema.fields:  # it stands for any value
            return b""
        if kind == "record" and isinstance(value, dict):
            return self._record(schema, value, path)
        if kind == "array" and isinstance(value, list):
            return _block([self.encode(schema.items, one, path) for one in value])
        if kind == "map" and isinstance(value, dict):
            items = value.items()
            return _block([_text(x) + self.encode(schema.values, y, (*path, x)) for x, y in items])
        if kind in ("bytes", "fixed") and self._is_json:  # each language writes them differently
            return b""
        try:
            encoded = _scalar(schema, value)
        except ValueError, ArithmeticError:
            encoded = None
        if encoded is None:
            name = schema.props.get(LOGICAL_TYPE, kind)
            raise Mismatch(at_field(path, f"is {quoted(value)}, which is no valid {name}"))
        return encoded

    def _union(self, schema: Any, value: Any, path: Path) -> bytes:
        problem = Mismatch(at_field(path, "has an empty union"))
        branches = sorted(enumerate(schema.schemas), key=lambda one: _rank(one[1].type))
        for index, branch in branches:
            try:
                return _long(index) + self.encode(branch, value, path)
            except Mismatch as error:
                problem = error
        raise problem

    def _record(self, schema: Any, value: dict[str, Any], path: Path) -> bytes:
        self._steps.take(len(schema.fields) // 10)
        if not self._is_json and (unknown := value.keys() - {one.name for one in schema.fields}):
            raise Mismatch(at_field((*path, min(unknown)), "is not in the schema"))
        parts = []
        for field in schema.fields:
            at = (*path, field.name)
            if field.name in value:
                parts.append(self.encode(field.type, value[field.name], at))
            elif not field.has_default:
                raise Mismatch(at_field(at, "is missing"))
            elif not self._is_json:
                parts.append(self._default(field, at))
        return b"".join(parts)

    def _default(self, field: Any, path: Path) -> bytes:
        first = field.type.schemas[0] if field.type.type == "union" else field.type
        if first.type in ("bytes", "fixed"):  # a definition has them in another form
            raise Mismatch(at_field(path, "is missing"))
        return self.encode(field.type, field.default, path)


def _rank(kind: str) -> int:
    """Order a union's branches, so that a value is neither rounded nor taken for base64."""
    return {"null": -1, "double": 1, "float": 2, "bytes": 3, "fixed": 3}.get(kind, 0)


def _scalar(schema: Any, value: Any) -> bytes | None:
    kind, given = schema.type, type(value)
    if kind == "null":
        return b"" if value is None else None
    if kind == "boolean" and given is bool:
        return bytes([value])
    if kind in _BITS and given is int and -(1 << _BITS[kind]) <= value < 1 << _BITS[kind]:
        return _long(value)
    if kind in _FLOATS and given in (int, float) and isfinite(value):
        return pack(_FLOATS[kind], value)
    if given is not str:
        return None
    if kind == "enum":
        return _long(schema.symbols.index(value))
    if kind in ("bytes", "fixed"):
        data = avro_bytes(schema.props, value)
        data = b64decode(value, validate=True) if data is None else data
        if kind == "bytes":
            return _long(len(data)) + data
        return data if len(data) == schema.size else None
    return _text(value) if kind == "string" else None


def _long(number: int) -> bytes:
    io.BinaryEncoder(buffer := BytesIO()).write_long(number)
    return buffer.getvalue()


def _text(text: str) -> bytes:
    return _long(len(data := text.encode())) + data


def _block(items: list[bytes]) -> bytes:
    return _long(len(items)) + b"".join(items) + (b"\0" if items else b"")
