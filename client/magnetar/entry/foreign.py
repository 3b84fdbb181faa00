"""Converts the batches of other protocols to columns."""

import struct

from magnetar.entry import kafka
from magnetar.entry.header import Buffer, EntryHeader
from magnetar.entry.layout import FORMAT_VERSION, HEADER, Flag, WireProtocol
from magnetar.entry.prefix import prefix_bytes
from magnetar.errors import InvalidFrame

READABLE_PROTOCOLS = frozenset({WireProtocol.PULSAR, WireProtocol.KAFKA})
_KAFKA = int(WireProtocol.KAFKA)  # reading a member of an enum is slow
_FOREIGN_FIELDS = struct.Struct("<4xB19xI12xI4xH")
"""These fields of `HEADER`: the version, the count, the stored bytes and the size of the name."""
_HEADER_BYTES = HEADER.size


def foreign_part(buffer: Buffer, header: EntryHeader) -> tuple[int, memoryview]:
    """Return the `WireProtocol` number of a foreign batch, and the bytes that its producer sent."""
    section = memoryview(buffer)[len(buffer) - header.stored_bytes :]
    return section[0], section[1:]


def foreign_batch_of(body: bytes) -> tuple[int, int, bytes] | None:
    """Return the protocol, message count and producer's bytes of a stored entry, if it is foreign.

    Nothing is validated, so the entry must have been parsed before.
    """
    at = prefix_bytes(body)
    version, count, stored_bytes, name_bytes = _FOREIGN_FIELDS.unpack_from(body, at)
    if version == FORMAT_VERSION or not body[at + _HEADER_BYTES + name_bytes] & Flag.FOREIGN >> 16:
        return None
    start = len(body) - stored_bytes
    return body[start], count, body[start + 1 :]


def foreign_protocol(buffer: Buffer, header: EntryHeader) -> int:
    """Return the `WireProtocol` number of a foreign batch."""
    return buffer[-header.stored_bytes]


def kafka_part(buffer: Buffer, header: EntryHeader) -> memoryview | None:
    """Return the bytes that a Kafka producer sent, or None for any other batch.

    The `publish_time_ms` of such a batch is the highest timestamp of its records.
    """
    if not header.flags & Flag.FOREIGN:
        return None
    protocol, batch = foreign_part(buffer, header)
    return batch if protocol == WireProtocol.KAFKA else None


def max_timestamp_ms(buffer: Buffer, header: EntryHeader) -> int | None:
    """Return the highest timestamp of a batch whose producer chose them, or else None."""
    is_kafka = header.flags & Flag.FOREIGN and buffer[-header.stored_bytes] == _KAFKA
    return header.publish_time_ms if is_kafka else None


def timestamps_ms(buffer: Buffer, header: EntryHeader) -> list[int]:
    """Return the timestamps of a batch whose producer chose them, or else an empty list."""
    if (batch := kafka_part(buffer, header)) is None:
        return []
    own = kafka.header_of(batch)
    return [one[0] for one in kafka.records_of(kafka.decompressed(batch, own), own)]


def columns_of_foreign(buffer: Buffer, header: EntryHeader) -> bytes:
    """Return an uncompressed batch with the messages of a foreign one. Raises InvalidFrame."""
    protocol, batch = foreign_part(buffer, header)
    if protocol == WireProtocol.KAFKA:
        return kafka.to_columns(batch, header)
    if protocol != WireProtocol.PULSAR:
        raise InvalidFrame(f"unsupported batch of protocol {protocol}; upgrade the reader")
    from magnetar.entry import pulsar  # most programs never load its protobuf definitions

    return pulsar.to_columns(*pulsar.split(batch), header.producer_name, header.count)
