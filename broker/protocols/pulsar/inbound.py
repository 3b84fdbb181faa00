"""Turns a Pulsar producer's batch into the batch of an entry."""

from __future__ import annotations

from typing import Final, NamedTuple

from crc32c import crc32c

from broker.api.requests import ChecksumMismatch
from magnetar.entry import (
    MAX_MESSAGES_A_BATCH,
    MAX_UNCOMPRESSED_BYTES,
    Codec,
    WireProtocol,
    encode_foreign,
    pulsar,
)
from magnetar.entry.pulsar_message_pb2 import Metadata
from magnetar.errors import InvalidArgument, MessageTooLarge, NotSupported

MIN_MESSAGE_BYTES: Final = 6
"""The size of an empty message in a batch."""


class Inbound(NamedTuple):
    """A checked batch. `deliver_at_ms` is 0 unless it is due later."""

    batch: memoryview
    metadata: Metadata
    payload: memoryview
    messages: int
    uncompressed_bytes: int
    deliver_at_ms: int

    @property
    def sequence_ids(self) -> tuple[int, int]:
        """The lowest and the highest id that the metadata names."""
        first = self.metadata.sequence_id
        last = max(first, self.metadata.highest_sequence_id)
        return first, last

    @property
    def is_complete(self) -> bool:
        """False for a chunk other than the last."""
        return self.metadata.chunk_index >= self.metadata.chunks - 1

    def encode(self, producer_name: str, sequence_ids: tuple[int, int] | None) -> bytes:
        """Return the batch to store. Raises InvalidFrame if it must be read, and is malformed."""
        metadata = self.metadata
        if self.deliver_at_ms or metadata.replicate_to:  # the broker acts on these columns
            return pulsar.to_columns(
                metadata,
                self.payload,
                producer_name,
                self.messages,
                deliver_at_ms=self.deliver_at_ms,
                codec=Codec.ZSTD if metadata.compression else Codec.NONE,
                deduplicated=self.messages == 1 and sequence_ids is not None,
            )
        return encode_foreign(
            WireProtocol.PULSAR,
            self.batch,
            producer_name,
            sequence_ids,
            count=self.messages,
            publish_time_ms=metadata.publish_time_ms & pulsar.MAX_NUMBER,
            uncompressed_bytes=self.uncompressed_bytes,
        )


def check_batch(batch: memoryview, now_ms: int) -> Inbound:
    """Check what can be checked without decompressing.

    Raises InvalidFrame, ChecksumMismatch, InvalidArgument or NotSupported.
    """
    metadata, payload = pulsar.split(batch)
    if crc32c(batch[pulsar.CHECKED_FROM :]) != pulsar.PREFIX.unpack_from(batch)[1]:
        raise ChecksumMismatch("a batch was damaged in transit; send it again")
    if metadata.HasField("marker_type"):
        raise NotSupported("markers are not supported; send the message without")
    is_readable = not pulsar.is_opaque(metadata)
    compression, claimed_bytes = metadata.compression, metadata.uncompressed_bytes
    size_bytes = claimed_bytes if compression and is_readable else len(payload)
    if size_bytes > MAX_UNCOMPRESSED_BYTES:
        raise MessageTooLarge(
            f"the batch has {size_bytes:,} bytes before compression; send at most"
            f" {MAX_UNCOMPRESSED_BYTES:,}"
        )
    messages = metadata.messages
    most = min(
        max(max(size_bytes, claimed_bytes) // MIN_MESSAGE_BYTES, 1),
        MAX_MESSAGES_A_BATCH,
    )
    if not 1 <= messages <= most:
        raise InvalidArgument(
            f"invalid batch: it claims {messages:,} messages, but can have 1 to {most:,}"
        )
    if compression > 4:
        raise NotSupported(f"unknown compression {compression}; use LZ4, zlib, Zstandard or Snappy")
    due_ms = metadata.deliver_at_ms if metadata.deliver_at_ms > now_ms else 0
    return Inbound(batch, metadata, payload, pulsar.count_of(metadata), size_bytes, due_ms)
