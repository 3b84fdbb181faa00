"""Encodes and decodes a message by the type annotations of its dataclass. Numbers are big-endian.

Fields follow each other in their order. `Versions` marks one that only some versions have; in the
others it keeps its default. In a *flexible* version, lengths are varints, and each structure ends
with tagged fields, which are skipped.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, fields, is_dataclass
from functools import cache
from itertools import groupby, starmap
from operator import attrgetter, itemgetter
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NamedTuple, get_args, get_origin, get_type_hints

from magnetar.errors import InvalidFrame
from magnetar.varint import varint

MAX_ITEMS: Final = 200_000
"""The maximum number of array items and tagged fields in one message."""
MAX_TEXT_BYTES: Final = 0x7FFF
NO_UUID: Final = bytes(16)
NOT_PROVIDED: Final = -(1 << 31)
"""The value of a set of authorized operations that the broker does not report."""

_INT8: Final = struct.Struct(">b")
_INT16: Final = struct.Struct(">h")
_INT32: Final = struct.Struct(">i")


@dataclass(frozen=True)
class Fixed:
    """The `struct` format of a field with a fixed size."""

    format: str


@dataclass(frozen=True)
class Versions:
    """The first and the last version of a message that have a field."""

    first: int = 0
    last: int = 0x7FFF


Bool = Annotated[bool, Fixed("?")]
Int8 = Annotated[int, Fixed("b")]
Int16 = Annotated[int, Fixed("h")]
Int32 = Annotated[int, Fixed("i")]
Int64 = Annotated[int, Fixed("q")]
Float64 = Annotated[float, Fixed("d")]
Uuid = Annotated[bytes, Fixed("16s")]
Records = bytes | memoryview | None
"""Bytes that are decoded without a copy."""


class KafkaReader:
    """A position in a frame. Reading beyond its end raises IndexError or `struct.error`."""

    __slots__ = ("at", "data", "items_left")

    def __init__(self, data: bytes, at: int = 0) -> None:
        self.data = data
        self.at = at
        self.items_left = MAX_ITEMS

    def unpack(self, layout: struct.Struct) -> tuple[Any, ...]:
        self.at += layout.size
        return layout.unpack_from(self.data, self.at - layout.size)

    def varint(self) -> int:
        """Read an unsigned varint. Raises InvalidFrame if it has more than five bytes."""
        value = 0
        for shift in (0, 7, 14, 21, 28):
            byte = self.data[self.at]
            self.at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise InvalidFrame("invalid message: a varint has more than five bytes")

    def skip(self, size_bytes: int) -> slice:
        """Move past this many bytes, and return their slice of `data`."""
        if size_bytes > len(self.data) - self.at:
            raise IndexError
        self.at += size_bytes
        return slice(self.at - size_bytes, self.at)

    def items(self, count: int) -> range:
        """Return `range(count)` for an array. Raises InvalidFrame if it has too many items."""
        self.items_left -= count
        if self.items_left < 0 or count > len(self.data) - self.at:
            raise InvalidFrame(
                f"invalid message: an array claims {count:,} items; the limit is {MAX_ITEMS:,} per"
                " message"
            )
        return range(count)

    def skip_tags(self) -> None:
        """Move past the tagged fields that end a structure in a flexible version."""
        if count := self.varint():
            for _ in self.items(count):
                self.varint()
                self.skip(self.varint())


Parts = list[bytes | memoryview]


class EncodedItems[Message](list[Message]):
    """An array whose items are encoded as they are added, so that this can take several turns."""

    def __init__(self, version: int, *, flexible: bool) -> None:
        self._version = version
        self._flexible = flexible
        self.parts: Parts = []

    def add(self, item: Message, encoded: bytes = b"") -> bytes:
        """Add an item, and return its bytes, which a later call can pass as `encoded`."""
        if not encoded:
            parts: Parts = []
            encode(item, self._version, self._flexible, parts)
            encoded = b"".join(parts)
        self.parts.append(encoded)
        self.append(item)
        return encoded

    def add_uncopied(self, item: Message) -> None:
        """Add an item that has large fields."""
        encode(item, self._version, self._flexible, self.parts)
        self.append(item)


class _Codec(NamedTuple):
    read: Callable[[KafkaReader], Any]
    write: Callable[[Any, Parts], None]
    read_many: Callable[[KafkaReader, int], list[Any] | None] | None = None
    """Reads this many items at once, or returns None if they must be read one by one."""


def decode[Message](
    kind: type[Message], version: int, flexible: bool, reader: KafkaReader
) -> Message:
    """Read a message. Raises InvalidFrame."""
    try:
        message: Message = _codec(kind, version, flexible).read(reader)
    except (IndexError, struct.error, UnicodeDecodeError) as error:
        raise InvalidFrame(
            f"invalid {kind.__name__}: it is truncated, or a string is not UTF-8"
        ) from error
    return message


def encode(message: object, version: int, flexible: bool, parts: Parts) -> None:
    """Append the bytes of a message to `parts`."""
    _codec(type(message), version, flexible).write(message, parts)


def _new_codec(kind: Any, version: int, flexible: bool) -> _Codec:
    if layout := _fixed(kind):
        one = struct.Struct(f">{layout}")
        return _Codec(lambda data: data.unpack(one)[0], lambda x, out: out.append(one.pack(x)))
    if is_dataclass(kind):
        return _structure(kind, version, flexible)
    options = (
        get_args(kind) if isinstance(kind, UnionType) or NoneType in get_args(kind) else (kind,)
    )
    kind, is_nullable = options[0], NoneType in options
    if is_dataclass(kind):
        return _optional(_codec(kind, version, flexible))
    if get_origin(kind) is Sequence:
        return _array(_codec(get_args(kind)[0], version, flexible), flexible, is_nullable)
    return _text(flexible, is_nullable) if kind is str else _bytes(flexible, memoryview in options)


_codec: Callable[[Any, int, bool], _Codec] = cache(_new_codec)


def _fixed(kind: Any) -> str:
    return next((one.format for one in _marks(kind) if isinstance(one, Fixed)), "")


def _marks(kind: Any) -> tuple[object, ...]:
    return get_args(kind)[1:] if get_origin(kind) is Annotated else ()


def _length(
    flexible: bool, layout: struct.Struct
) -> tuple[Callable[[KafkaReader], int], Callable[[int], bytes]]:
    """Return the functions that read and encode a length, which is -1 for null."""
    if flexible:
        return lambda data: data.varint() - 1, lambda length: varint(length + 1)
    return lambda data: data.unpack(layout)[0], layout.pack


def _text(flexible: bool, is_nullable: bool) -> _Codec:
    read_length, length = _length(flexible, _INT16)

    def read(data: KafkaReader) -> str | None:
        if (size := read_length(data)) > MAX_TEXT_BYTES:
            raise InvalidFrame(
                f"invalid message: a string field has {size:,} bytes; the limit is"
                f" {MAX_TEXT_BYTES:,}"
            )
        if size < 0:
            return None if is_nullable else ""
        return data.data[data.skip(size)].decode()

    def write(text: str | None, out: Parts) -> None:
        out.append(length(-1) if text is None else length(len(raw := text.encode())) + raw)

    return _Codec(read, write)


def _bytes(flexible: bool, is_records: bool) -> _Codec:
    read_length, length = _length(flexible, _INT32)

    def read(data: KafkaReader) -> Records:
        span = data.skip(max(read_length(data), 0))
        return memoryview(data.data)[span] if is_records else data.data[span]

    def write(value: Records, out: Parts) -> None:
        out += (length(-1),) if value is None else (length(len(value)), value)

    return _Codec(read, write)


def _array(item: _Codec, flexible: bool, is_nullable: bool) -> _Codec:
    (read_length, length), (read_item, write_item, read_many) = _length(flexible, _INT32), item

    def read(data: KafkaReader) -> Sequence[Any] | None:
        if (count := read_length(data)) < 0:
            return None if is_nullable else ()
        items = data.items(count)
        if read_many is not None and count > 1 and (values := read_many(data, count)):
            return values
        return [read_item(data) for _ in items]

    def write(values: Sequence[Any] | None, out: Parts) -> None:
        out.append(length(-1 if values is None else len(values)))
        if type(values) is EncodedItems:
            out += values.parts
            return
        for value in values or ():
            write_item(value, out)

    return _Codec(read, write)


def _optional(present: _Codec) -> _Codec:
    def write(message: Any, out: Parts) -> None:
        out.append(b"\xff" if message is None else b"\1")
        if message is not None:
            present.write(message, out)

    return _Codec(lambda data: None if data.unpack(_INT8)[0] < 0 else present.read(data), write)


def _structure(kind: Any, version: int, flexible: bool) -> _Codec:
    steps = [*_steps(kind, version, flexible)]
    readers, writers = [one.read for one in steps], [one.write for one in steps]

    def read(data: KafkaReader) -> Any:
        values: list[Any] = []
        for step in readers:
            values += step(data)
        if flexible:
            data.skip_tags()
        return kind(*values)

    def write(message: Any, out: Parts) -> None:
        for step in writers:
            step(message, out)
        if flexible:
            out.append(b"\0")

    return _Codec(read, write, _fixed_structures(kind, version, flexible))


def _fixed_structures(
    kind: Any, version: int, flexible: bool
) -> Callable[[KafkaReader, int], list[Any] | None] | None:
    """Return `read_many` for a structure whose fields all have a fixed size, and otherwise None."""
    hints = get_type_hints(kind, include_extras=True)
    present = [field for field in fields(kind) if _is_present(hints[field.name], version)]
    formats = [_fixed(hints[field.name]) for field in present]
    if len(formats) < 2 or not all(formats):
        return None
    layout = struct.Struct(">" + "".join(formats) + "x" * flexible)
    absent = [field for field in fields(kind) if field not in present]
    defaults = tuple(field.default for field in absent)
    in_order = itemgetter(*map([*present, *absent].index, fields(kind)))

    def read_many(data: KafkaReader, count: int) -> list[Any] | None:
        span = data.skip(count * layout.size)
        content = data.data[span]
        if flexible and any(content[layout.size - 1 :: layout.size]):  # it has tagged fields
            data.at = span.start
            return None
        rows = layout.iter_unpack(content)
        return [*starmap(kind, [in_order(row + defaults) for row in rows] if absent else rows)]

    return read_many


def _is_present(kind: Any, version: int) -> bool:
    ranges = (mark for mark in _marks(kind) if isinstance(mark, Versions))
    return all(versions.first <= version <= versions.last for versions in ranges)


def _steps(kind: Any, version: int, flexible: bool) -> Iterator[_Codec]:
    """Yield the steps of a structure. Each reads a tuple of values, and writes from the message."""
    hints = get_type_hints(kind, include_extras=True)
    for (present, fixed), run in groupby(
        fields(kind),
        lambda one: (_is_present(hints[one.name], version), bool(_fixed(hints[one.name]))),
    ):
        defaults = {one.name: one.default for one in run}
        if not present:
            yield _absent(tuple(defaults.values()))
        elif fixed:
            yield _fixed_run([*defaults], "".join(_fixed(hints[name]) for name in defaults))
        else:
            for name in defaults:
                plain = get_args(hints[name])[0] if _marks(hints[name]) else hints[name]
                yield _field(name, _codec(plain, version, flexible))


def _absent(defaults: tuple[Any, ...]) -> _Codec:
    return _Codec(lambda _data: defaults, lambda _message, _out: None)


def _fixed_run(names: Sequence[str], formats: str) -> _Codec:
    layout, get = struct.Struct(f">{formats}"), attrgetter(*names)

    def write(message: Any, out: Parts) -> None:
        out.append(layout.pack(*get(message)) if len(names) > 1 else layout.pack(get(message)))

    return _Codec(lambda data: data.unpack(layout), write)


def _field(name: str, codec: _Codec) -> _Codec:
    (read, write, _), get = codec, attrgetter(name)
    return _Codec(lambda data: (read(data),), lambda message, out: write(get(message), out))
