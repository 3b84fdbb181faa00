"""Reads and replaces the schema version of an encoded batch, which all its messages share."""

from magnetar.entry.encode import Columns, encode_batch
from magnetar.entry.foreign import foreign_part
from magnetar.entry.header import Buffer, parse_header
from magnetar.entry.layout import COLUMNS, NO_SCHEMA_VERSION, Codec, Flag, WireProtocol
from magnetar.entry.view import EntryView


def schema_version_of(batch: Buffer) -> int:
    """Return the version, or NO_SCHEMA_VERSION, without decompressing. Raises InvalidFrame."""
    header = parse_header(batch)
    if header.flags & Flag.SCHEMA_VERSIONS:
        return EntryView(batch, verify=False).schema_version(0)
    if header.flags & Flag.FOREIGN:
        protocol, foreign = foreign_part(batch, header)
        if protocol == WireProtocol.PULSAR:
            from magnetar.entry import pulsar

            return pulsar.schema_version_of(pulsar.split(foreign)[0])
    return NO_SCHEMA_VERSION


def with_schema_version(batch: Buffer, version: int) -> bytes:
    """Encode a batch again with another version, and the same payloads. Raises InvalidFrame."""
    stored, view = parse_header(batch), EntryView(batch, verify=False)
    header, columns = view.header, Columns()
    for column in COLUMNS:
        if header.flags & column.flag:
            setattr(columns, column.name, view.values(column, range(view.count)))
    columns.schema_versions = None if version == NO_SCHEMA_VERSION else [version] * view.count
    was_compressed = view.converted and stored.uncompressed_bytes > stored.stored_bytes
    return encode_batch(
        header.producer_name,
        header.first_sequence_id,
        view.payloads(),
        publish_time_ms=header.publish_time_ms,
        codec=Codec.LZ4 if was_compressed else header.codec,
        columns=columns,
        derived=bool(stored.flags & Flag.DERIVED),
        deduplicated=not stored.flags & Flag.NO_DEDUPLICATION,
    )
