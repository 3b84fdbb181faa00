"""Reads the chunks into which Pulsar's producers split a large message."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from magnetar.entry.encode import Columns, encode_batch
from magnetar.entry.foreign import foreign_part
from magnetar.entry.header import Buffer, parse_header
from magnetar.entry.layout import CHUNK_PROPERTY, Attribute, Flag, WireProtocol, columns_except
from magnetar.entry.view import EntryView
from magnetar.errors import InvalidFrame

if TYPE_CHECKING:
    from magnetar.entry.pulsar_message_pb2 import Metadata

_KEPT_COLUMNS = columns_except(Flag.CHECKSUMS, Flag.ENVELOPES, Flag.SEQUENCE_IDS)


class Chunk(NamedTuple):
    """One part of a message. `message_id` is a text that its producer has chosen."""

    message_id: bytes
    number: int
    is_last: bool
    metadata: Metadata
    checksum: int
    """The producer's checksum of metadata and payload, or 0 in a broker's copy."""


def chunk_of(batch: Buffer) -> Chunk | None:
    """Describe a batch that is a chunk. Return None for any other, also a malformed one."""
    from magnetar.entry import pulsar

    try:
        header = parse_header(batch)
        if header.flags & Flag.FOREIGN:
            sent = foreign_part(batch, header)[1]
            metadata, checksum = pulsar.split(sent)[0], pulsar.PREFIX.unpack_from(sent)[1]
        elif header.flags & Flag.ENVELOPES and header.count == 1:
            envelope = EntryView(batch, verify=False).envelope(0, WireProtocol.PULSAR)
            metadata, checksum = pulsar.parse_metadata(envelope or b""), 0
        else:
            return None
    except InvalidFrame:
        return None
    if metadata.chunks < 2 or not 0 <= metadata.chunk_index < metadata.chunks:
        return None
    is_last = metadata.chunk_index == metadata.chunks - 1
    return Chunk(metadata.chunked_message_id, metadata.chunk_index, is_last, metadata, checksum)


def join_chunks(last: EntryView, chunk: Chunk, payloads: Mapping[int, bytes]) -> bytes:
    """Join the chunks of a message, and return a batch that has this one message.

    `payloads` maps chunk numbers to their bytes. `last` and `chunk` describe the last chunk. If a
    chunk is missing, the payload is that of the remaining chunks, not decompressed, and the
    property `magnetar.chunk` stays to mark it. Raises InvalidFrame.
    """
    from magnetar.entry import pulsar

    payload = b"".join([payloads[number] for number in sorted(payloads)])
    columns = Columns()
    for column in _KEPT_COLUMNS:
        if last.header.flags & column.flag:
            setattr(columns, column.name, [last.value(column, 0)])
    if len(payloads) == chunk.number + 1:
        payload = pulsar.decompressed(chunk.metadata, memoryview(payload))
        columns.attributes = [last.attributes(0) & ~Attribute.OPAQUE]
        columns.properties = [{k: v for k, v in last.properties(0).items() if k != CHUNK_PROPERTY}]
    header = last.header
    return encode_batch(
        header.producer_name,
        last.sequence_id(0),
        [payload],
        publish_time_ms=header.publish_time_ms,
        columns=columns,
    )
