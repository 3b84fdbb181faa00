"""Reads the chunks into which Pulsar's producers split a large message."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from magnetar.entry.foreign import foreign_part
from magnetar.entry.header import Buffer, parse_header
from magnetar.entry.layout import Flag, WireProtocol
from magnetar.entry.view import EntryView
from magnetar.errors import InvalidFrame

if TYPE_CHECKING:
    from magnetar.entry.pulsar_message_pb2 import Metadata


class Chunk(NamedTuple):
    """One part of a message. `message_id` is a text that its producer has chosen."""

    message_id: bytes
    number: int
    is_last: bool
    metadata: Metadata


def chunk_of(batch: Buffer) -> Chunk | None:
    """Describe a batch that is a chunk. Return None for any other, also a malformed one."""
    from magnetar.entry import pulsar

    try:
        header = parse_header(batch)
        if header.flags & Flag.FOREIGN:
            metadata, _ = pulsar.split(foreign_part(batch, header)[1])
        elif header.flags & Flag.ENVELOPES and header.count == 1:
            envelope = EntryView(batch, verify=False).envelope(0, WireProtocol.PULSAR)
            metadata = pulsar.parse_metadata(envelope or b"")
        else:
            return None
    except InvalidFrame:
        return None
    if metadata.chunks < 2:
        return None
    is_last = metadata.chunk_index == metadata.chunks - 1
    return Chunk(metadata.chunked_message_id, metadata.chunk_index, is_last, metadata)
