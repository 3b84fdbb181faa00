"""Converts the batches of other protocols to columns."""

from __future__ import annotations

from magnetar.entry import kafka
from magnetar.entry.header import Buffer, EntryHeader
from magnetar.entry.layout import Flag, WireProtocol
from magnetar.errors import InvalidFrame


def foreign_part(buffer: Buffer, header: EntryHeader) -> tuple[int, memoryview]:
    """Return the `WireProtocol` number of a foreign batch, and the bytes that its producer sent."""
    section = memoryview(buffer)[len(buffer) - header.stored_bytes :]
    return section[0], section[1:]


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
    is_kafka = (
        header.flags & Flag.FOREIGN and foreign_protocol(buffer, header) == WireProtocol.KAFKA
    )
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
