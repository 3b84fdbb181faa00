"""Encodes a batch. For speed, it packs whole columns instead of single messages."""

import struct
from array import array
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from io import BytesIO
from itertools import chain
from typing import Any, cast

from crc32c import crc32c

from magnetar.entry.compression import compress
from magnetar.entry.header import EntryHeader
from magnetar.entry.layout import (
    BYTES,
    COLUMNS,
    CRC_BYTES,
    EXTENDED_VERSION,
    FORMAT_VERSION,
    HEADER,
    I64,
    MAX_MESSAGES_A_BATCH,
    MAX_PROPERTIES,
    MAX_UNCOMPRESSED_BYTES,
    NO_TEXT,
    PAIRS,
    TEXT,
    U8,
    U32,
    Codec,
    Flag,
    WireProtocol,
    column_bytes,
    columns_except,
)
from magnetar.errors import InvalidArgument, MessageTooLarge

COPIED_BYTES = 8 << 10
"""Up to this payload size, copying a batch costs less than writing its checksum in place."""
_CHECKED_HEADER = struct.Struct(HEADER.format.replace("I", "", 1))
"""The header without its checksum."""
_AFTER_NAME = struct.Struct("<HB")
"""The upper flags of a foreign batch, and its protocol."""
_pack_checksum = struct.Struct("<I").pack
_NO_CODEC = Codec.NONE  # reading a member of an enum is slow

Texts = Sequence[str | None]
Properties = Sequence[Mapping[str, str] | None]


@dataclass(slots=True)
class Columns:
    """The optional columns of a batch, each with one value per message, or None if unused."""

    sequence_ids: Sequence[int] | None = None
    event_times_ms: Sequence[int] | None = None
    deliver_at_ms: Sequence[int] | None = None
    expires_after_ms: Sequence[int] | None = None
    partition_keys: Texts | None = None
    ordering_keys: Texts | None = None
    tags: Texts | None = None
    provenance: Texts | None = None
    properties: Properties | None = None
    checksums: Sequence[int] | None = None
    """The CRC32C of each payload. If None, `encode_batch` computes them."""
    attributes: Sequence[int] | None = None
    """`Attribute` bits. This and the following columns make the batch one of version 2."""
    priorities: Sequence[int] | None = None
    schema_versions: Sequence[int] | None = None
    headers: Sequence[bytes | None] | None = None
    """Each message's headers, from `encode_headers`."""
    envelopes: Sequence[bytes | None] | None = None

    def without_defaults(self) -> Columns:
        """Remove the columns that have only their default value, and return this object."""
        for column in COLUMNS:
            values = getattr(self, column.name)
            if values is not None and values.count(column.default) == len(values):
                setattr(self, column.name, None)
        return self


def _text_column(texts: Texts) -> bytes:
    if None not in texts:
        present = cast("Sequence[str]", texts)
        if (joined := "".join(present)).isascii():
            return column_bytes(array("I", map(len, present))) + joined.encode()
    return _bytes_column([None if text is None else text.encode() for text in texts])


def _bytes_column(values: Sequence[bytes | None]) -> bytes:
    lengths = array("I", [NO_TEXT if value is None else len(value) for value in values])
    return column_bytes(lengths) + b"".join([value for value in values if value is not None])


class _SizedTexts(dict[str, bytes]):
    """Encodes each text once, with its length. The messages of a batch repeat most of theirs."""

    def __missing__(self, text: str) -> bytes:
        encoded = text.encode()
        sized = self[text] = len(encoded).to_bytes(4, "little") + encoded
        return sized


def _properties_block(properties: Mapping[str, str], sized: Callable[[str], bytes]) -> bytes:
    if len(properties) > MAX_PROPERTIES:
        raise InvalidArgument(f"too many properties: a message may have at most {MAX_PROPERTIES}")
    texts = map(sized, chain.from_iterable(properties.items()))
    return len(properties).to_bytes(2, "little") + b"".join(texts)


def _properties_section(properties: Properties) -> bytes:
    sized = _SizedTexts().__getitem__
    blocks = [_properties_block(block, sized) if block else b"" for block in properties]
    return column_bytes(array(U32, map(len, blocks))) + b"".join(blocks)


_ENCODERS: dict[str, Callable[[Any], bytes]] = {
    U8: bytes,
    U32: lambda numbers: column_bytes(array(U32, numbers)),
    I64: lambda numbers: column_bytes(array(I64, numbers)),
    TEXT: _text_column,
    BYTES: _bytes_column,
    PAIRS: _properties_section,
}
_OPTIONAL_COLUMNS = tuple(
    (column.name, column.flag, _ENCODERS[column.kind]) for column in columns_except(Flag.CHECKSUMS)
)
NO_COLUMNS = Columns()
"""The default of `encode_batch`, which then skips the optional columns. Never change it."""


def encode_batch(
    producer_name: str,
    first_sequence_id: int,
    payloads: Sequence[bytes],
    *,
    publish_time_ms: int,
    codec: Codec = Codec.NONE,
    columns: Columns = NO_COLUMNS,
    derived: bool = False,
    deduplicated: bool = True,
) -> bytes:
    """Encode messages as one batch, which is an entry without the broker's prefix.

    Set `derived` if the messages were taken from other batches. Raises InvalidArgument or
    MessageTooLarge if the messages exceed a limit of the format, and NotSupported if the codec's
    library is missing.
    """
    count = len(payloads)
    if not 1 <= count <= MAX_MESSAGES_A_BATCH:
        raise InvalidArgument(
            f"invalid batch size: expected 1 to {MAX_MESSAGES_A_BATCH} messages, got {count}"
        )
    lengths = [*map(len, payloads)]
    size = sum(lengths)
    if size > MAX_UNCOMPRESSED_BYTES:
        raise MessageTooLarge(
            f"batch too large: {size} bytes, the limit is {MAX_UNCOMPRESSED_BYTES}"
        )
    flags, parts = Flag.CHECKSUMS, [b""]
    if count == 1 and columns.checksums is None:
        parts.append(_pack_checksum(crc32c(payloads[0])))
    else:
        if lengths.count(lengths[0]) != count:
            flags |= Flag.LENGTHS
            parts.append(column_bytes(array("I", lengths)))
        checksums = map(crc32c, payloads) if columns.checksums is None else columns.checksums
        parts.append(column_bytes(array("I", checksums)))
    last_sequence_id, properties = first_sequence_id + count - 1, b""
    if columns is not NO_COLUMNS:
        for field, flag, encode in _OPTIONAL_COLUMNS:
            values = getattr(columns, field)
            if values is not None:
                flags |= flag
                parts.append(encode(values))
        if columns.sequence_ids is not None:
            last_sequence_id = columns.sequence_ids[-1]
        if columns.properties is not None:
            properties = parts[-1]
    if derived:
        flags |= Flag.DERIVED
    if not deduplicated:
        flags |= Flag.NO_DEDUPLICATION
    stored = size
    if codec and len(compressed := compress(b"".join(payloads), codec)) < size:
        stored = len(compressed)
        parts.append(compressed)
    else:
        codec = Codec.NONE
        parts += payloads
    numbers = (first_sequence_id, last_sequence_id, count, publish_time_ms)
    return _join(parts, producer_name, codec, flags, numbers, (size, stored, len(properties)))


def encode_message(
    producer_name: str, sequence_id: int, payload: bytes, publish_time_ms: int
) -> bytes:
    """Return what `encode_batch` would for one small message without columns or codec, faster."""
    name = producer_name.encode()
    size = len(payload)
    fixed = _CHECKED_HEADER.pack(
        FORMAT_VERSION,
        0,
        Flag.CHECKSUMS,
        sequence_id,
        sequence_id,
        1,
        publish_time_ms,
        size,
        size,
        0,
        len(name),
    )
    checked = b"".join((fixed, name, _pack_checksum(crc32c(payload)), payload))
    return _pack_checksum(crc32c(checked)) + checked


def encode_foreign(
    protocol: WireProtocol,
    batch: bytes | memoryview,
    producer_name: str,
    sequence_ids: tuple[int, int] | None,
    *,
    count: int,
    publish_time_ms: int,
    uncompressed_bytes: int,
) -> bytes:
    """Put a header before a batch of another protocol, whose bytes stay unchanged.

    `sequence_ids` is the range by which the broker finds duplicates, or None to store it anyway.
    """
    return wrap_foreign(
        protocol, batch, producer_name, sequence_ids, count, publish_time_ms, uncompressed_bytes
    )[0]


def wrap_foreign(
    protocol: int,
    batch: bytes | memoryview,
    producer_name: str,
    sequence_ids: tuple[int, int] | None,
    count: int,
    publish_time_ms: int,
    uncompressed_bytes: int,
) -> tuple[bytes, EntryHeader]:
    """Like `encode_foreign`, but also return what `parse_header` would, without its checks."""
    flags = Flag.FOREIGN if sequence_ids else Flag.FOREIGN | Flag.NO_DEDUPLICATION
    first, last = sequence_ids or (0, 0)
    name = producer_name.encode()
    stored_bytes = len(batch) + 1
    fixed = _CHECKED_HEADER.pack(
        EXTENDED_VERSION,
        0,
        0,
        first,
        last,
        count,
        publish_time_ms,
        uncompressed_bytes,
        stored_bytes,
        0,
        len(name),
    )
    head = fixed + name + _AFTER_NAME.pack(flags >> 16, protocol)
    checksum = _pack_checksum(crc32c(batch, crc32c(head)))
    header = EntryHeader(
        producer_name,
        first,
        last,
        count,
        _NO_CODEC,
        publish_time_ms,
        flags,
        uncompressed_bytes,
        stored_bytes,
        0,
        CRC_BYTES + len(head) - 1,
        0,
    )
    return b"".join((checksum, head, batch)), header


def _join(
    parts: list[Any],
    producer_name: str,
    codec: Codec,
    flags: int,
    numbers: tuple[int, int, int, int],
    sizes: tuple[int, int, int],
) -> bytes:
    """Replace `parts[0]` with the header, and return the batch with its checksum."""
    name, version, upper = producer_name.encode(), FORMAT_VERSION, b""
    if flags > 0xFFFF:
        version, upper = EXTENDED_VERSION, (flags >> 16).to_bytes(2, "little")
    header = HEADER.pack(0, version, codec, flags & 0xFFFF, *numbers, *sizes, len(name))
    if sizes[1] <= COPIED_BYTES:
        parts[0] = header[CRC_BYTES:] + name + upper
        checked = b"".join(parts)
        return crc32c(checked).to_bytes(CRC_BYTES, "little") + checked
    parts[0] = header + name + upper
    batch = BytesIO(b"".join(parts))  # as their only owner, it changes the bytes without a copy
    batch.write(crc32c(batch.getbuffer()[CRC_BYTES:]).to_bytes(CRC_BYTES, "little"))
    return batch.getvalue()
