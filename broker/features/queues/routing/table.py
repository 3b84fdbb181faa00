"""Encodes the field tables of AMQP 0-9-1, with the type letters that RabbitMQ's clients use."""

import struct
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any, Final

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, InvalidFrame

MAX_DEPTH: Final = 32
MAX_SHORT_STRING_BYTES: Final = 255

Table = dict[str, Any]
"""A value is None, a bool, a number, a `Timestamp`, text, bytes, a list or a table."""

_FORMATS: Final = dict(zip("tbBsUuIilLfd", "?bBhhHiIqQfd", strict=True))
_NUMBERS: Final = {ord(kind): struct.Struct(f">{code}") for kind, code in _FORMATS.items()}
_DECIMAL: Final = struct.Struct(">Bi")
_LENGTH: Final = struct.Struct(">I")
_TIMESTAMP: Final = struct.Struct(">Q")


class Timestamp(int):
    """Seconds since 1970."""


def decode_table(fields: bytes) -> Table:
    """Decode a table without its length. Raises InvalidFrame."""
    return {name: value for name, value, _ in _fields(fields, 0)} if fields else {}


def replace_fields(fields: bytes, changed: Mapping[str, Any], *removed: str) -> bytes:
    """Return a table with some fields set or removed. The others keep their bytes."""
    names = {*changed, *removed}
    kept = [fields[span] for name, _, span in _fields(fields, 0) if name not in names]
    return b"".join(kept) + encode_table(changed)


def _fields(data: bytes, depth: int) -> Iterator[tuple[str, Any, slice]]:
    at = 0
    try:
        while at < len(data):
            start, name_end = at, at + 1 + data[at]
            value, at = _value(data, name_end, depth)
            yield data[start + 1 : name_end].decode(errors="replace"), value, slice(start, at)
    except IndexError, struct.error:
        raise InvalidFrame("invalid table: a field is cut off") from None


def _value(data: bytes, at: int, depth: int) -> tuple[Any, int]:
    kind, at = data[at], at + 1
    if (number := _NUMBERS.get(kind)) is not None:
        return number.unpack_from(data, at)[0], at + number.size
    if kind in b"SxFA":
        end = at + 4 + _LENGTH.unpack_from(data, at)[0]
        if end > len(data):
            raise IndexError
        return _sized(kind, data[at + 4 : end], depth), end
    if kind == ord("V"):
        return None, at
    if kind == ord("T"):
        return Timestamp(_TIMESTAMP.unpack_from(data, at)[0]), at + _TIMESTAMP.size
    if kind == ord("D"):
        scale, digits = _DECIMAL.unpack_from(data, at)
        return Decimal(digits).scaleb(-scale), at + _DECIMAL.size
    raise InvalidFrame(f"invalid table: unknown type {chr(kind)!r} of a field")


def _sized(kind: int, content: bytes, depth: int) -> Any:
    if kind == ord("x"):
        return content
    if kind == ord("S"):
        try:
            return content.decode()
        except UnicodeDecodeError:
            return content
    if depth >= MAX_DEPTH:
        raise InvalidFrame(f"invalid table: it is nested more than {MAX_DEPTH} levels deep")
    if kind == ord("F"):
        return {name: value for name, value, _ in _fields(content, depth + 1)}
    at, items = 0, []
    while at < len(content):
        item, at = _value(content, at, depth + 1)
        items.append(item)
    return items


def encode_table(table: Mapping[str, Any], depth: int = 0) -> bytes:
    """Encode a table without its length. Equal tables give equal bytes. Raises InvalidArgument."""
    return b"".join(short_string(name) + _encoded(table[name], depth) for name in sorted(table))


def _encoded(value: Any, depth: int) -> bytes:
    if depth > MAX_DEPTH:
        raise InvalidArgument(f"a table is nested more than {MAX_DEPTH} levels deep")
    match value:
        case None:
            return b"V"
        case bool():
            return b"t" + bytes([value])
        case Timestamp():
            return b"T" + _TIMESTAMP.pack(value)
        case int() if -(1 << 63) <= value < 1 << 64:
            kind = b"l" if value < 1 << 63 else b"L"
            return kind + _NUMBERS[kind[0]].pack(value)
        case float():
            return b"d" + _NUMBERS[ord("d")].pack(value)
        case Decimal():
            scale = max(-int(value.as_tuple().exponent), 0)
            return b"D" + _DECIMAL.pack(scale, int(value.scaleb(scale)))
        case str():
            return b"S" + long_string(_utf8(value))
        case bytes():
            return b"x" + long_string(value)
        case list() | tuple():
            return b"A" + long_string(b"".join(_encoded(one, depth + 1) for one in value))
        case dict():
            return b"F" + long_string(encode_table(value, depth + 1))
    raise InvalidArgument(f"{quoted(value)} cannot be a header or an argument")


def short_string(text: str) -> bytes:
    """Encode a name or a routing key. Raises InvalidArgument if it is too long."""
    if len(encoded := _utf8(text)) > MAX_SHORT_STRING_BYTES:
        raise InvalidArgument(f"{quoted(text)} is too long; use at most 255 bytes")
    return bytes([len(encoded)]) + encoded


def long_string(content: bytes) -> bytes:
    """Prefix bytes with their length in four bytes."""
    return _LENGTH.pack(len(content)) + content


def _utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"{quoted(text)} is not valid Unicode") from None
