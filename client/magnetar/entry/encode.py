"""Encodes a batch. For speed, it packs whole columns instead of single messages."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from crc32c import crc32c

from magnetar.entry.compression import compress
from magnetar.entry.layout import (
    CRC_BYTES,
    FORMAT_VERSION,
    HEADER,
    I64,
    MAX_MESSAGES_A_BATCH,
    MAX_PROPERTIES,
    MAX_UNCOMPRESSED_BYTES,
    NO_TEXT,
    PAIRS,
    TEXT,
    U32,
    Codec,
    Flag,
    column_bytes,
    columns_except,
)
from magnetar.errors import InvalidArgument, MessageTooLarge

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


def _text_column(texts: Texts) -> bytes:
    if None not in texts:
        present = cast("Sequence[str]", texts)
        if (joined := "".join(present)).isascii():
            return column_bytes(array("I", map(len, present))) + joined.encode()
    encoded = [None if text is None else text.encode() for text in texts]
    lengths = array("I", [NO_TEXT if text is None else len(text) for text in encoded])
    return column_bytes(lengths) + b"".join([text for text in encoded if text is not None])


def _properties_block(properties: Mapping[str, str] | None) -> bytes:
    if not properties:
        return b""
    if len(properties) > MAX_PROPERTIES:
        raise InvalidArgument(f"too many properties: a message may have at most {MAX_PROPERTIES}")
    parts = [len(properties).to_bytes(2, "little")]
    for pair in properties.items():
        for text in pair:
            encoded = text.encode()
            parts += (len(encoded).to_bytes(4, "little"), encoded)
    return b"".join(parts)


def _properties_section(properties: Properties) -> bytes:
    blocks = [_properties_block(block) for block in properties]
    return column_bytes(array(U32, map(len, blocks))) + b"".join(blocks)


_ENCODERS: dict[str, Callable[[Any], bytes]] = {
    U32: lambda numbers: column_bytes(array(U32, numbers)),
    I64: lambda numbers: column_bytes(array(I64, numbers)),
    TEXT: _text_column,
    PAIRS: _properties_section,
}
_OPTIONAL_COLUMNS = tuple(
    (column.name, column.flag, _ENCODERS[column.kind]) for column in columns_except(Flag.CHECKSUMS)
)
_NO_COLUMNS = Columns()


def encode_batch(
    producer_name: str,
    first_sequence_id: int,
    payloads: Sequence[bytes],
    *,
    publish_time_ms: int,
    codec: Codec = Codec.NONE,
    columns: Columns = _NO_COLUMNS,
    derived: bool = False,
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
    lengths = array("I", map(len, payloads))
    size = sum(lengths)
    if size > MAX_UNCOMPRESSED_BYTES:
        raise MessageTooLarge(
            f"batch too large: {size} bytes, the limit is {MAX_UNCOMPRESSED_BYTES}"
        )
    flags, parts = Flag.CHECKSUMS, [b""]
    if lengths.count(lengths[0]) != count:
        flags |= Flag.LENGTHS
        parts.append(column_bytes(lengths))
    checksums = map(crc32c, payloads) if columns.checksums is None else columns.checksums
    parts.append(column_bytes(array("I", checksums)))
    last_sequence_id, properties = first_sequence_id + count - 1, b""
    if columns is not _NO_COLUMNS:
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
    stored = size
    if codec and len(compressed := compress(b"".join(payloads), codec)) < size:
        stored = len(compressed)
        parts.append(compressed)
    else:
        codec = Codec.NONE
        parts += payloads
    name = producer_name.encode()
    parts[0] = (
        HEADER.pack(
            0,
            FORMAT_VERSION,
            codec,
            flags,
            first_sequence_id,
            last_sequence_id,
            count,
            publish_time_ms,
            size,
            stored,
            len(properties),
            len(name),
        )[CRC_BYTES:]
        + name
    )
    body = b"".join(parts)
    return crc32c(body).to_bytes(CRC_BYTES, "little") + body
