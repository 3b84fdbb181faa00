"""The format of a batch (the client part of an entry). All numbers are little-endian.

    u32 crc32c      over everything after it
    u8  version     1, or 2 if the batch has one of the upper 16 flags
    u8  codec       of the payload section
    u16 flags       which columns are present, and whether the batch is derived
    i64 first sequence id, i64 last sequence id
    u32 count       of messages, at least 1
    i64 publish time in milliseconds since the epoch
    u32 payload bytes before compression, u32 payload bytes as stored
    u32 bytes of the properties section
    u16 bytes of the producer name, then the name
    u16 upper flags, only in version 2
    i64 transaction id, only with its flag
    the payload lengths, then the numeric and text columns in the order of `COLUMNS`,
        each with one value per message
    properties section (its own sizes array, then blocks), never compressed
    payload section

A numeric column is `count` numbers. A text or bytes column is `count` u32 lengths (`NO_TEXT` for a
missing value), then the bytes. An absent column means the default: payloads of equal size,
consecutive sequence ids, no keys, no times. A message's properties block is the number of pairs as
a u16, then a u32 length and UTF-8 bytes for each key and each value.

A foreign batch has no columns. Its payload section is one byte for its `WireProtocol`, and then the
batch as that protocol's producer sent it.
"""

import struct
import sys
from array import array
from enum import IntEnum
from typing import Final, NamedTuple

from magnetar.errors import InvalidFrame

FORMAT_VERSION: Final = 1
EXTENDED_VERSION: Final = 2
HEADER: Final = struct.Struct("<IBBHqqIqIIIH")
CRC_BYTES: Final = 4
VERSION_AT: Final = 4
TRANSACTION_BYTES: Final = 8
NO_TEXT: Final = 0xFFFFFFFF

MAX_MESSAGES_A_BATCH: Final = 1 << 20
MAX_UNCOMPRESSED_BYTES: Final = 64 << 20
"""The maximum size of a decompressed payload section.

It limits the memory that a malicious entry can make a reader allocate.
"""
MAX_PROPERTIES: Final = 0xFFFF


class Codec(IntEnum):
    """The compression of the payload section."""

    NONE = 0
    LZ4 = 1
    ZSTD = 2


class WireProtocol(IntEnum):
    """The protocol of a foreign batch or of an envelope."""

    PULSAR = 1
    KAFKA = 2
    AMQP = 3
    MQTT = 4
    ROCKETMQ = 5


class Formats:
    """The bits by which a client or peer says what it can read besides version 1.

    Bit n, for n from 1, stands for the foreign batches of `WireProtocol` n.
    """

    EXTENDED: Final = 1
    PULSAR: Final = 1 << WireProtocol.PULSAR
    KAFKA: Final = 1 << WireProtocol.KAFKA
    ALL: Final = EXTENDED | PULSAR | KAFKA


NULL_PROPERTY: Final = "magnetar.null_value"
"""Marks a message without a value, in a stored batch that was converted to version 1 for a peer."""
ENVELOPE_PROPERTY: Final = "magnetar.envelope"
"""In such a batch, the envelope of an opaque payload, in base64."""


class Attribute:
    """The bits of a message's value in the column `attributes`. Readers ignore unknown bits."""

    NULL_VALUE: Final = 1
    """The message has no value, which differs from an empty one. Its payload is empty."""
    BINARY_PARTITION_KEY: Final = 2
    """The partition key is bytes, and its column has them in base64."""
    BINARY_ORDERING_KEY: Final = 4
    OPAQUE: Final = 8
    """The payload is encrypted or is a chunk, so it can be read only with the envelope."""
    EMPTY_TOMBSTONE: Final = 16
    """The value is empty, which in its producer's protocol (Pulsar's) deletes the key."""
    TOMBSTONE: Final = NULL_VALUE | EMPTY_TOMBSTONE
    """A mask of the bits that make a message delete its key from a compacted topic."""


class Flag:
    """The bits of the header's `flags` field. Most bits say that the batch has a certain column.

    The bits are plain integers for speed. With an enum, testing the flags would take as long as
    parsing the whole header.
    """

    LENGTHS: Final = 1
    CHECKSUMS: Final = 2
    SEQUENCE_IDS: Final = 4
    EVENT_TIMES: Final = 8
    DELIVER_AT: Final = 16
    PARTITION_KEYS: Final = 32
    ORDERING_KEYS: Final = 64
    TAGS: Final = 128
    PROPERTIES: Final = 256
    DERIVED: Final = 512
    """The batch was rebuilt from messages of other batches.

    Its batch checksum is therefore new. Only the per-message checksums still come from the
    producer.
    """
    EXPIRES: Final = 1024
    """The column of times to live, in milliseconds. 0 means that the topic's policy applies."""
    PROVENANCE: Final = 2048
    """The column with each message's original producer. It is used when a broker copies
    messages.
    """
    ATTRIBUTES: Final = 1 << 16
    PRIORITIES: Final = 1 << 17
    SCHEMA_VERSIONS: Final = 1 << 18
    TRANSACTION: Final = 1 << 19
    """The batch is part of the transaction whose id is in the header. A copy is no part of it."""
    HEADERS: Final = 1 << 20
    """The column of ordered binary headers, for messages whose properties cannot express them."""
    ENVELOPES: Final = 1 << 21
    """The column with each message's `WireProtocol` byte, and fields only that protocol has."""
    FOREIGN: Final = 1 << 22
    NO_DEDUPLICATION: Final = 1 << 23
    """The broker neither checks nor remembers the batch's sequence ids."""


NO_SCHEMA_VERSION: Final = -1
CHUNK_PROPERTY: Final = "magnetar.chunk"
"""The property of a chunk, such as `2/5 ID` for the second of five chunks of a message."""

U8: Final = "B"
U32: Final = "I"
I64: Final = "q"
TEXT: Final = "text"
BYTES: Final = "bytes"
PAIRS: Final = "pairs"
ITEM_BYTES: Final = {U8: 1, U32: 4, I64: 8}


class Column(NamedTuple):
    """An optional column of a batch, with one value for each message."""

    name: str
    """The field of `Columns` that holds the values."""
    flag: int
    kind: str
    """The type of the values: U8, U32 or I64 (`array` typecodes), TEXT, BYTES or PAIRS."""
    default: int | None = None
    """The value of each message in a batch that lacks the column."""


COLUMNS: Final = (
    Column("checksums", Flag.CHECKSUMS, U32),
    Column("sequence_ids", Flag.SEQUENCE_IDS, I64),
    Column("event_times_ms", Flag.EVENT_TIMES, I64, 0),
    Column("deliver_at_ms", Flag.DELIVER_AT, I64, 0),
    Column("expires_after_ms", Flag.EXPIRES, I64, 0),
    Column("attributes", Flag.ATTRIBUTES, U8, 0),
    Column("priorities", Flag.PRIORITIES, U8, 0),
    Column("schema_versions", Flag.SCHEMA_VERSIONS, I64, NO_SCHEMA_VERSION),
    Column("partition_keys", Flag.PARTITION_KEYS, TEXT),
    Column("ordering_keys", Flag.ORDERING_KEYS, TEXT),
    Column("tags", Flag.TAGS, TEXT),
    Column("provenance", Flag.PROVENANCE, TEXT),
    Column("headers", Flag.HEADERS, BYTES),
    Column("envelopes", Flag.ENVELOPES, BYTES),
    Column("properties", Flag.PROPERTIES, PAIRS),
)
"""All columns that follow the payload lengths, in stored order.

All code that encodes, parses or copies messages iterates over this table. When a column is added to
the table, copies of a message therefore keep its value by default.
"""


def columns_except(*flags: int) -> tuple[Column, ...]:
    """Return all columns in stored order, leaving out the columns with the given flags."""
    return tuple(column for column in COLUMNS if column.flag not in flags)


KNOWN_FLAGS: Final = (
    Flag.LENGTHS
    | Flag.DERIVED
    | Flag.TRANSACTION
    | Flag.FOREIGN
    | Flag.NO_DEDUPLICATION
    | sum(column.flag for column in COLUMNS)
)
CODECS: Final = tuple(Codec)
NUMERIC_COLUMNS: Final = (
    (Flag.LENGTHS, U32),
    *((column.flag, column.kind) for column in COLUMNS if column.kind in ITEM_BYTES),
)
TEXT_COLUMNS: Final = tuple(column.flag for column in COLUMNS if column.kind == TEXT)
BYTES_COLUMNS: Final = tuple(column.flag for column in COLUMNS if column.kind == BYTES)

if array("I").itemsize != 4 or array("q").itemsize != 8:  # pragma: no cover
    raise ImportError(
        "unsupported platform: the entry format needs arrays of 4-byte and 8-byte integers"
    )
_SWAP: Final = sys.byteorder == "big"


def column_bytes(column: array[int]) -> bytes:
    """Encode a numeric column as little-endian bytes."""
    if _SWAP:  # pragma: no cover
        column = array(column.typecode, column)
        column.byteswap()
    return column.tobytes()


def read_column(view: memoryview, start: int, typecode: str, count: int) -> array[int]:
    """Read `count` numbers at offset `start`. Raises InvalidFrame if the buffer is too short."""
    end = start + count * ITEM_BYTES[typecode]
    if end > len(view):
        raise InvalidFrame(f"truncated column: {count} numbers do not fit in the remaining bytes")
    column = array(typecode)
    column.frombytes(view[start:end])
    if _SWAP:  # pragma: no cover
        column.byteswap()
    return column
