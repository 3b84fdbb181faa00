"""Parses the header of a batch and validates the batch, as a broker does before storing it."""

import struct
from array import array
from dataclasses import dataclass
from itertools import islice
from operator import lt

from crc32c import crc32c

from magnetar.entry.layout import (
    BYTES_COLUMNS,
    CODECS,
    CRC_BYTES,
    EXTENDED_VERSION,
    FORMAT_VERSION,
    HEADER,
    ITEM_BYTES,
    KNOWN_FLAGS,
    MAX_MESSAGES_A_BATCH,
    MAX_UNCOMPRESSED_BYTES,
    NO_TEXT,
    NUMERIC_COLUMNS,
    TEXT_COLUMNS,
    TRANSACTION_BYTES,
    Codec,
    Flag,
    read_column,
)
from magnetar.errors import InvalidFrame

Buffer = bytes | bytearray | memoryview

_FOREIGN_FLAGS = Flag.FOREIGN | Flag.NO_DEDUPLICATION | Flag.TRANSACTION
_HEADER_BYTES = HEADER.size
_SIZED_COLUMNS = TEXT_COLUMNS + BYTES_COLUMNS


@dataclass(slots=True, unsafe_hash=True)  # not frozen, which would slow down every batch
class EntryHeader:
    """The header of a batch. `flags` is a combination of `Flag` bits."""

    producer_name: str
    first_sequence_id: int
    last_sequence_id: int
    count: int
    codec: Codec
    publish_time_ms: int
    flags: int
    uncompressed_bytes: int
    stored_bytes: int
    properties_bytes: int
    columns_start: int
    columns_bytes: int

    @property
    def delayed(self) -> bool:
        """Whether the batch has delivery times."""
        return bool(self.flags & Flag.DELIVER_AT)

    @property
    def expires(self) -> bool:
        """Whether the batch has per-message times to live."""
        return bool(self.flags & Flag.EXPIRES)

    @property
    def deduplicated(self) -> bool:
        """Whether the broker checks and remembers the batch's sequence ids."""
        return not self.flags & Flag.NO_DEDUPLICATION


def parse_header(buffer: Buffer) -> EntryHeader:
    """Parse the header in constant time, without verifying the checksum.

    Raises InvalidFrame if the header is malformed.
    """
    if len(buffer) < HEADER.size:
        raise InvalidFrame(
            f"truncated batch header: expected {HEADER.size} bytes, got {len(buffer)}"
        )
    (
        _,
        version,
        codec,
        flags,
        first,
        last,
        count,
        time_ms,
        uncompressed,
        stored,
        properties,
        name_bytes,
    ) = HEADER.unpack_from(buffer)
    name_end = columns_start = HEADER.size + name_bytes
    if version != FORMAT_VERSION:
        if version != EXTENDED_VERSION:
            raise InvalidFrame(f"unsupported entry format version {version}; upgrade the reader")
        columns_start += 2
        flags |= int.from_bytes(buffer[name_end:columns_start], "little") << 16
        if flags <= 0xFFFF:
            raise InvalidFrame("invalid batch header: version 2 needs one of the upper flags")
        if flags & Flag.TRANSACTION:
            columns_start += TRANSACTION_BYTES
    if codec >= len(CODECS) or flags & ~KNOWN_FLAGS:
        raise InvalidFrame(f"invalid batch header: unknown codec {codec} or flags {flags:#x}")
    if not 1 <= count <= MAX_MESSAGES_A_BATCH:
        raise InvalidFrame(
            f"invalid batch size: expected 1 to {MAX_MESSAGES_A_BATCH} messages, got {count}"
        )
    if uncompressed > MAX_UNCOMPRESSED_BYTES or (
        codec == 0 and uncompressed != stored and not flags & Flag.FOREIGN
    ):
        raise InvalidFrame(
            f"invalid payload size: {uncompressed} bytes uncompressed, {stored} bytes stored; the"
            f" limit is {MAX_UNCOMPRESSED_BYTES} bytes, and both sizes must be equal without"
            " compression"
        )
    columns_bytes = len(buffer) - columns_start - properties - stored
    if columns_bytes < 0:
        raise InvalidFrame(
            "invalid batch: the section sizes in the header exceed the size of the batch"
        )
    if not flags & Flag.FOREIGN:
        _check_numbers(first, last, count, flags, properties, uncompressed)
    elif flags & ~_FOREIGN_FLAGS or codec or properties or not (0 <= first <= last and stored):
        raise InvalidFrame(
            "invalid foreign batch: it needs a payload section and ascending sequence ids, and can"
            " have neither columns nor a codec"
        )
    try:
        name = str(buffer[HEADER.size : name_end], "utf-8")
    except UnicodeDecodeError as error:
        raise InvalidFrame("the producer name is not valid UTF-8") from error
    return EntryHeader(
        name,
        first,
        last,
        count,
        CODECS[codec],
        time_ms,
        flags,
        uncompressed,
        stored,
        properties,
        columns_start,
        columns_bytes,
    )


def _check_numbers(
    first: int, last: int, count: int, flags: int, properties: int, uncompressed: int
) -> None:
    if first < 0 or last - first < count - 1:
        raise InvalidFrame(
            f"invalid sequence ids {first} to {last} for a batch of {count} messages"
        )
    if not flags & Flag.SEQUENCE_IDS and last - first != count - 1:
        raise InvalidFrame(
            f"invalid batch: sequence ids {first} to {last} are not consecutive for {count}"
            " messages, and the batch has no sequence id column"
        )
    if not flags & Flag.LENGTHS and uncompressed % count:
        raise InvalidFrame(
            "invalid payload size: the batch header says that all payloads have the same size, but"
            f" {uncompressed} bytes cannot be split into {count} equal payloads"
        )
    if bool(flags & Flag.PROPERTIES) != (properties > 0):
        raise InvalidFrame(
            "invalid batch header: the properties flag must be set if and only if the properties"
            " section is not empty"
        )


def check(buffer: Buffer, header: EntryHeader | None = None) -> EntryHeader:
    """Verify the checksum and the column sizes of a batch, and return its header.

    This does not decompress the batch or create an object per message. Raises InvalidFrame if the
    batch is malformed.
    """
    view = memoryview(buffer)
    if header is None:
        header = parse_header(view)
    found = crc32c(view[CRC_BYTES:])
    if found != int.from_bytes(view[:CRC_BYTES], "little"):
        raise InvalidFrame("the entry's checksum does not match its bytes")
    if header.flags == Flag.LENGTHS | Flag.CHECKSUMS:  # by far the most common
        if header.columns_bytes != header.count * 8:
            raise InvalidFrame(
                "invalid batch: the column sizes do not match the size of the column section"
            )
        lengths = read_column(view, header.columns_start, "I", header.count)
        if sum(lengths) != header.uncompressed_bytes:
            raise InvalidFrame(
                "invalid batch: the payload lengths do not add up to the size in the header"
            )
    elif header.flags & Flag.FOREIGN and not header.columns_bytes:
        pass  # it has no columns
    elif header.flags != Flag.CHECKSUMS or header.columns_bytes != header.count * 4:
        check_columns(view, header)
    return header


def check_single(buffer: Buffer) -> EntryHeader | None:
    """Do what `check` does, but faster, for a valid batch of one message without options.

    Return None for any other batch.
    """
    try:
        (
            checksum,
            version,
            codec,
            flags,
            first,
            last,
            count,
            time_ms,
            size,
            stored,
            properties,
            name_bytes,
        ) = HEADER.unpack_from(buffer)
        if count != 1 or flags != Flag.CHECKSUMS or codec or version != FORMAT_VERSION:
            return None
        name_end = _HEADER_BYTES + name_bytes
        name = str(buffer[_HEADER_BYTES:name_end], "utf-8")
    except struct.error, UnicodeDecodeError:
        return None
    is_valid = (
        0 <= first == last
        and not properties
        and size == stored == len(buffer) - name_end - CRC_BYTES <= MAX_UNCOMPRESSED_BYTES
        and checksum == crc32c(buffer[CRC_BYTES:])
    )
    if not is_valid:
        return None
    return EntryHeader(
        name, first, last, 1, CODECS[0], time_ms, flags, size, size, 0, name_end, CRC_BYTES
    )


def check_columns(view: memoryview, header: EntryHeader) -> dict[int, int]:
    """Validate the columns of a batch, and return a map from each column's flag to its byte offset.

    Raises InvalidFrame if a column is malformed.
    """
    at, count, flags, starts = header.columns_start, header.count, header.flags, {}
    end = at + header.columns_bytes
    columns = view[:end]
    for flag, typecode in NUMERIC_COLUMNS:
        if flags & flag:
            starts[flag] = at
            at += count * ITEM_BYTES[typecode]
    if at > end:
        raise InvalidFrame("invalid batch: the columns extend beyond the column section")
    for flag in _SIZED_COLUMNS:
        if flags & flag:
            starts[flag] = at
            at += count * 4 + text_bytes(read_column(columns, at, "I", count))
    if at != end:
        raise InvalidFrame(
            "invalid batch: the column sizes do not match the size of the column section"
        )
    if flags & Flag.LENGTHS:
        lengths = read_column(columns, starts[Flag.LENGTHS], "I", count)
        if sum(lengths) != header.uncompressed_bytes:
            raise InvalidFrame(
                "invalid batch: the payload lengths do not add up to the size in the header"
            )
    if flags & Flag.SEQUENCE_IDS:
        ids = read_column(columns, starts[Flag.SEQUENCE_IDS], "q", count)
        ordered = all(map(lt, ids, islice(ids, 1, None), strict=False))
        if ids[0] != header.first_sequence_id or ids[-1] != header.last_sequence_id or not ordered:
            raise InvalidFrame(
                "invalid batch: the sequence ids must increase, and the first and last id must"
                " match the batch header"
            )
    if flags & Flag.PROPERTIES:
        section = view[end : end + header.properties_bytes]
        if sum(read_column(section, 0, "I", count)) + count * 4 != header.properties_bytes:
            raise InvalidFrame(
                "invalid batch: the property blocks do not match the size of the properties section"
            )
    return starts


def max_payload_bytes(buffer: Buffer, header: EntryHeader) -> int:
    """Return the uncompressed size of the largest payload. Raises InvalidFrame.

    The messages of a foreign batch count as stored, as they do in their own protocol.
    """
    if header.flags & Flag.FOREIGN:
        return header.stored_bytes
    if not header.flags & Flag.LENGTHS:
        return header.uncompressed_bytes // header.count
    return max(read_column(memoryview(buffer), header.columns_start, "I", header.count))


def text_bytes(lengths: array[int]) -> int:
    """Return the total size of the strings in a text column, given their lengths."""
    return sum(lengths) - lengths.count(NO_TEXT) * NO_TEXT
