"""Reads the record batches of Kafka's producers, in the format with magic number 2.

A batch is a big-endian `BatchHeader` and its records, which may be compressed together. A record
has zigzag varints: its size, one unused byte, its timestamp and offset relative to the batch's, and
the sizes of its key, value and headers. A size of -1 means null.
"""

import struct
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final, NamedTuple

from crc32c import crc32c

from magnetar.entry.compression import gzip_stream, lz4_frame, snappy_stream, zstd_stream
from magnetar.entry.encode import Columns, encode_batch
from magnetar.entry.header import EntryHeader
from magnetar.entry.headers import TAG_PROPERTY, Header, encode_headers, key_text, properties_of
from magnetar.entry.layout import MAX_MESSAGES_A_BATCH, MAX_PROPERTIES, Attribute
from magnetar.errors import InvalidFrame

HEADER: Final = struct.Struct(">qiibIhiqqqhii")
MAGIC: Final = 2
SIZE_FROM: Final = 12
"""The offset of the first byte that `BatchHeader.size_bytes` counts."""
MAGIC_AT: Final = 16
CHECKED_FROM: Final = 21
"""The offset of the first byte that the checksum covers."""
COMPRESSION: Final = 0x07
LOG_APPEND_TIME: Final = 0x08
"""The attribute which says that all records have the batch's max timestamp."""
TRANSACTIONAL: Final = 0x10
CONTROL: Final = 0x20
MAX_TIMESTAMP_MS: Final = 1 << 62
ORDERING_KEY_HEADER: Final = "magnetar.ordering_key"

_MIN_REPEATS: Final = 24
"""Fewer records of one layout are checked faster one by one."""
_MAX_REPEATS: Final = 2_048
"""This bounds the bytes that are read in vain when the layout changes."""
_MAX_REPEATED_OFFSET: Final = 16_384
_NO_REPEATS: Final = 0, -MAX_TIMESTAMP_MS, 0
_CONTINUED: Final = bytes(range(0x80, 0x100))
"""The bytes that do not end a varint."""

_DECOMPRESS: Final[dict[int, Callable[[memoryview], bytes]]] = {
    0: bytes,
    1: gzip_stream,
    2: snappy_stream,
    3: lz4_frame,
    4: zstd_stream,
}

Record = tuple[int, bytes | None, bytes | None, Sequence[Header]]
"""A timestamp, a key, a value and headers."""


class BatchHeader(NamedTuple):
    """The fixed fields at the start of a Kafka record batch, in their order on the wire."""

    base_offset: int = 0
    size_bytes: int = 0
    leader_epoch: int = -1
    magic: int = MAGIC
    checksum: int = 0
    attributes: int = 0
    last_offset_delta: int = 0
    base_timestamp_ms: int = -1
    max_timestamp_ms: int = -1
    producer_id: int = -1
    producer_epoch: int = -1
    base_sequence: int = -1
    records: int = 0


def encode(header: BatchHeader, stored: bytes | memoryview) -> bytes:
    """Join a header and the bytes that follow it, with the right size and checksum."""
    checksum = crc32c(stored, crc32c(HEADER.pack(*header)[CHECKED_FROM:]))
    size_bytes = HEADER.size - SIZE_FROM + len(stored)
    return HEADER.pack(*header._replace(size_bytes=size_bytes, checksum=checksum)) + stored


def header_of(batch: bytes | memoryview) -> BatchHeader:
    """Return the header of exactly one batch, without verifying it. Raises InvalidFrame."""
    if len(batch) >= HEADER.size:
        header = tuple.__new__(BatchHeader, HEADER.unpack_from(batch))  # faster than `_make`
        if header.magic == MAGIC and SIZE_FROM + header.size_bytes == len(batch):
            return header
    raise InvalidFrame("invalid Kafka batch: expected exactly one batch with magic number 2")


def decompressed(batch: memoryview, header: BatchHeader) -> bytes:
    """Return the bytes of a batch's records. Raises InvalidFrame."""
    if (decompress := _DECOMPRESS.get(header.attributes & COMPRESSION)) is None:
        raise InvalidFrame(
            f"invalid Kafka batch: unknown compression {header.attributes & COMPRESSION}"
        )
    return decompress(batch[HEADER.size :])


def records_of(content: bytes, header: BatchHeader) -> list[Record]:
    """Parse the result of `decompressed`. Raises InvalidFrame unless it matches the header."""
    _check_count(header)
    try:
        records = _parse(content, header)
    except IndexError:
        raise InvalidFrame("invalid Kafka batch: a record is cut off or malformed") from None
    if header.attributes & LOG_APPEND_TIME:
        return [(header.max_timestamp_ms, *record[1:]) for record in records]
    return records


def summary_of(content: bytes, header: BatchHeader) -> tuple[int, bool]:
    """Check the records like `records_of`, but faster. Return the highest timestamp, and whether
    every record has a key.
    """
    _check_count(header)
    try:
        found = None if header.attributes & LOG_APPEND_TIME else _scan(content, header.records)
    except IndexError:
        found = None
    if found:
        return header.base_timestamp_ms + found[0], found[1]
    records = records_of(content, header)
    return max(one[0] for one in records), all(one[1] is not None for one in records)


def max_record_bytes(content: bytes) -> int:
    """Return the size of the largest record, given records that were checked."""
    at = largest = 0
    while at < len(content):
        size, at = _varint(content, at)
        at, largest = at + size, max(largest, size)
    return largest


def _check_count(header: BatchHeader) -> None:
    if not 1 <= header.records == header.last_offset_delta + 1 <= MAX_MESSAGES_A_BATCH:
        raise InvalidFrame(
            f"invalid Kafka batch: it claims {header.records:,} records and the last offset"
            f" {header.last_offset_delta:,}; send 1 to {MAX_MESSAGES_A_BATCH:,} without gaps"
        )


def _scan(content: bytes, count: int) -> tuple[int, bool] | None:
    """Return the highest relative timestamp and whether all records have keys, or None if the
    records are malformed or unusual.

    This runs for every record that is published, so it copies nothing and inlines short varints.
    After a stretch of records, it skips those that `_repeats` accepts. The stretches grow while
    there are none.
    """
    at, latest, has_keys, headers_left = 0, -MAX_TIMESTAMP_MS, True, MAX_PROPERTIES
    index, stretch = 0, 1
    while index < count:
        stop = index + stretch if index + stretch + _MIN_REPEATS <= count else count
        for offset in range(2 * index, 2 * stop, 2):
            start = at
            # The record's length. All varints are zigzag-encoded: n is 2n, and -1 is 1.
            if (size := content[at]) < 0x80:
                at += 1
            elif (high := content[at + 1]) < 0x80:
                size, at = size - 0x80 | high << 7, at + 2
            else:
                size, at = _unsigned(content, at)
            end = at + (size >> 1 ^ -(size & 1))
            # One byte of attributes, which is skipped, and the timestamp delta.
            if (delta := content[at + 1]) < 0x80:
                at += 2
            else:
                delta, at = _unsigned(content, at + 1)
            if (delta := delta >> 1 ^ -(delta & 1)) > latest:
                latest = delta
            # The offset delta, which stays encoded, like `offset`.
            if (found := content[at]) < 0x80:
                at += 1
            elif (high := content[at + 1]) < 0x80:
                found, at = found - 0x80 | high << 7, at + 2
            else:
                found, at = _unsigned(content, at)
            # The key's length, which is -1 for null, and the key.
            if (size := content[at]) == 1:
                has_keys, at = False, at + 1
            elif size & 0x81:
                size, at = _varint(content, at)
                has_keys, at = has_keys and size >= 0, at + max(size, 0)
            else:
                at += 1 + (size >> 1)
            # The value's length, and the value.
            if not (size := content[at]) & 0x81:
                at += 1 + (size >> 1)
            elif size & 0x81 == 0x80 and (high := content[at + 1]) < 0x80:
                at += 2 + ((size - 0x80 | high << 7) >> 1)
            else:
                size, at = _varint(content, at)
                at += max(size, 0)
            # The number of headers, and the headers. Afterwards, `at` is at the last byte.
            if content[at]:
                size, at = _varint(content, at)
                if size < 0 or (headers_left := headers_left - size) < 0:
                    return None
                at = _headers(content, at, size)[1] - 1
            if at + 1 != end or found != offset:
                return None
            at = end
        if stop == count:
            break
        repeats, delta, headers = _repeats(content, start, end, stop, count - stop)
        if (headers_left := headers_left - headers) < 0:
            return None
        index, at, latest = stop + repeats, end + repeats * (end - start), max(latest, delta)
        stretch = 1 if repeats else 4 * stretch
    return (latest, has_keys) if at == len(content) else None


def _repeats(content: bytes, start: int, end: int, index: int, most: int) -> tuple[int, int, int]:
    """Find the valid records from `end` on that have the layout of the valid one before them.

    Return their number, their highest relative timestamp, and the number of their headers. The
    first has the offset `index`. Such records form a table, and one slice reads a whole column.
    """
    stride = end - start
    most = min(most, _MAX_REPEATS, (len(content) - end) // stride)
    if most < _MIN_REPEATS or content[end + (_MIN_REPEATS - 1) * stride] != content[start]:
        return _NO_REPEATS
    times, offsets, sizes, headers = _layout(content, start)
    most = min(most, len(_offset_bytes(len(offsets), 0)) - index)
    for at in sizes:
        if most < _MIN_REPEATS:
            return _NO_REPEATS
        column = content[at + stride : end + most * stride : stride]
        if column != (expected := content[at : at + 1]) * most:
            most -= len(column.lstrip(expected))
    if most < _MIN_REPEATS:
        return _NO_REPEATS
    stop = end + most * stride
    for place, at in enumerate(offsets):
        expected = _offset_bytes(len(offsets), place)[index : index + most]
        if content[at + stride : stop : stride] != expected:
            return _NO_REPEATS
    *lower, last = [content[at + stride : stop : stride] for at in times]
    if not last.isascii() or any(column.translate(None, _CONTINUED) for column in lower):
        return _NO_REPEATS
    highest = max(zip(last, *lower[::-1], strict=True))[::-1] if lower else [max(set(last))]
    delta = _varint(bytes(highest), 0)[0]
    # The highest varint has the highest timestamp, unless it stands for a negative number.
    return (most, delta, most * headers) if delta >= 0 else _NO_REPEATS


def _layout(content: bytes, start: int) -> tuple[range, range, list[int], int]:
    """Return where a valid record has its timestamp, its offset, and all its sizes and counts.

    The last item is the number of its headers.
    """
    attributes_at = _unsigned(content, start)[1]
    offset_at = _unsigned(content, attributes_at + 1)[1]
    at = key_at = _unsigned(content, offset_at)[1]
    sizes = [*range(start, attributes_at)]
    field = headers = 0
    while field < 3 + 2 * headers:  # the key, the value, the count, and two for each header
        number, after = _varint(content, at)
        sizes += range(at, after)
        if field == 2:
            headers, at = number, after
        else:
            at = after + max(number, 0)
        field += 1
    return range(attributes_at + 1, offset_at), range(offset_at, key_at), sizes, headers


@cache
def _offset_bytes(width: int, place: int) -> bytes:
    """Return the byte at `place` of each offset's varint, for the offsets that fit into `width`."""
    continued = 0x80 if place + 1 < width else 0
    encoded = range(0, min(1 << 7 * width, 2 * _MAX_REPEATED_OFFSET), 2)
    return bytes(one >> 7 * place & 0x7F | continued for one in encoded) if width <= 3 else b""


def _parse(content: bytes, header: BatchHeader) -> list[Record]:
    records: list[Record] = []
    at, base_ms, headers_left = 0, header.base_timestamp_ms, MAX_MESSAGES_A_BATCH
    for index in range(header.records):
        size, at = _varint(content, at)
        end = at + size
        delta_ms, at = _varint(content, at + 1)
        offset, at = _varint(content, at)
        key, at = _sized(content, at)
        value, at = _sized(content, at)
        count, at = _varint(content, at)
        headers: Sequence[Header] = ()
        if count:
            if not 0 < count <= min(headers_left, MAX_PROPERTIES):
                raise InvalidFrame(
                    f"invalid Kafka batch: a record has {count:,} headers; the limits are"
                    f" {MAX_PROPERTIES:,} per record and {MAX_MESSAGES_A_BATCH:,} per batch"
                )
            headers_left -= count
            headers, at = _headers(content, at, count)
        if at != end or offset != index:
            raise InvalidFrame(f"invalid Kafka batch: record {index} has a wrong size or offset")
        records.append((base_ms + delta_ms, key, value, headers))
    if at != len(content):
        raise InvalidFrame(f"invalid Kafka batch: it has more than its {header.records:,} records")
    return records


def _varint(content: bytes, at: int) -> tuple[int, int]:
    value = content[at]
    value, at = (value, at + 1) if value < 0x80 else _unsigned(content, at)
    return value >> 1 ^ -(value & 1), at


def _unsigned(content: bytes, at: int) -> tuple[int, int]:
    value = 0
    for shift in (0, 7, 14, 21, 28, 35, 42, 49, 56, 63):
        value |= ((byte := content[at]) & 0x7F) << shift
        at += 1
        if byte < 0x80:
            return value, at
    raise IndexError


def _sized(content: bytes, at: int) -> tuple[bytes | None, int]:
    size, at = _varint(content, at)
    return (None, at) if size < 0 else (content[at : at + size], at + size)


def _headers(content: bytes, at: int, count: int) -> tuple[list[Header], int]:
    headers = []
    for _ in range(count):
        name, at = _sized(content, at)
        value, at = _sized(content, at)
        if name is None:
            raise InvalidFrame("invalid Kafka batch: a header has no name")
        headers.append((name, value))
    return headers, at


def to_columns(batch: memoryview, stored: EntryHeader) -> bytes:
    """Encode the records of a stored Kafka batch as columns. Raises InvalidFrame."""
    header = header_of(batch)
    records = records_of(decompressed(batch, header), header)
    if len(records) != stored.count:
        raise InvalidFrame(f"invalid Kafka batch: {len(records)} records, not {stored.count}")
    return encode_batch(
        stored.producer_name,
        stored.first_sequence_id,
        [value or b"" for _, _, value, _ in records],
        publish_time_ms=stored.publish_time_ms,
        columns=columns_of(records),
    )


def columns_of(records: Sequence[Record]) -> Columns:
    attributes: list[int] = []
    partition_keys: list[str | None] = []
    ordering_keys: list[str | None] = []
    tags: list[str | None] = []
    properties: list[dict[str, str] | None] = []
    blocks: list[bytes | None] = []
    for _, key, value, headers in records:
        text, is_binary = (None, False) if key is None else key_text(key)
        texts = properties_of(headers) if headers else {}
        blocks.append(None if len(texts) == len(headers) else encode_headers(headers))
        attributes.append(
            Attribute.NULL_VALUE * (value is None) | Attribute.BINARY_PARTITION_KEY * is_binary
        )
        partition_keys.append(text)
        ordering_keys.append(texts.pop(ORDERING_KEY_HEADER, None))
        tags.append(texts.pop(TAG_PROPERTY, None))
        properties.append(texts or None)
    return Columns(
        event_times_ms=[min(max(record[0], 0), MAX_TIMESTAMP_MS) for record in records],
        partition_keys=partition_keys,
        ordering_keys=ordering_keys,
        tags=tags,
        properties=properties,
        attributes=attributes,
        headers=blocks,
    ).without_defaults()
