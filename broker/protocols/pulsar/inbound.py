"""Turns a Pulsar producer's batch into the batch of an entry."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from crc32c import crc32c

from broker.api.requests import ChecksumMismatch
from magnetar.entry import (
    MAX_MESSAGES_A_BATCH,
    MAX_UNCOMPRESSED_BYTES,
    Codec,
    EntryHeader,
    WireProtocol,
    pulsar,
)
from magnetar.entry.encode import wrap_foreign
from magnetar.entry.pulsar_message_pb2 import Metadata
from magnetar.errors import InvalidArgument, MessageTooLarge, NotSupported

MIN_MESSAGE_BYTES: Final = 6
"""The size of an empty message in a batch."""
_PULSAR: Final = int(WireProtocol.PULSAR)


@dataclass(slots=True)
class Inbound:
    """A checked batch. `deliver_at_ms` is 0 unless it is due later."""

    batch: memoryview
    metadata: Metadata
    payload: memoryview
    messages: int
    uncompressed_bytes: int
    deliver_at_ms: int
    is_chunk: bool
    is_opaque: bool
    """Whether it is a chunk or encrypted."""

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

    def encode(
        self, producer_name: str, sequence_ids: tuple[int, int] | None
    ) -> tuple[bytes, EntryHeader | None]:
        """Return the arguments of `ProducerSession.publish`.

        Raises InvalidFrame if the batch must be read, and is malformed.
        """
        metadata = self.metadata
        if self.deliver_at_ms or metadata.replicate_to:  # the broker acts on these columns
            columns = pulsar.to_columns(
                metadata,
                self.payload,
                producer_name,
                self.messages,
                deliver_at_ms=self.deliver_at_ms,
                codec=Codec.ZSTD if metadata.compression else Codec.NONE,
                deduplicated=self.messages == 1 and sequence_ids is not None,
            )
            return columns, None
        return wrap_foreign(
            _PULSAR,
            self.batch,
            producer_name,
            sequence_ids,
            count=self.messages,
            publish_time_ms=metadata.publish_time_ms & pulsar.MAX_NUMBER,
            uncompressed_bytes=self.uncompressed_bytes,
        )


def check_batch(batch: memoryview, wall_ms: Callable[[], int]) -> Inbound:
    """Check what can be checked without decompressing.

    Raises InvalidFrame, ChecksumMismatch, InvalidArgument or NotSupported.
    """
    metadata, payload = pulsar.split(batch)
    if crc32c(batch[pulsar.CHECKED_FROM :]) != pulsar.PREFIX.unpack_from(batch)[1]:
        raise ChecksumMismatch("a batch was damaged in transit; send it again")
    if metadata.HasField("marker_type"):
        raise NotSupported("markers are not supported; send the message without")
    # Reading a field of a protobuf message is slow, so each is read at most once.
    is_chunk = metadata.chunks > 1
    messages = metadata.messages
    compression = metadata.compression
    is_opaque = is_chunk or bool(metadata.encryption_keys)
    is_readable = not is_opaque or (messages == 1 and not compression)
    size_bytes = metadata.uncompressed_bytes if compression and is_readable else len(payload)
    if size_bytes > MAX_UNCOMPRESSED_BYTES:
        raise MessageTooLarge(
            f"the batch has {size_bytes:,} bytes before compression; send at most"
            f" {MAX_UNCOMPRESSED_BYTES:,}"
        )
    if messages != 1:
        most = max(size_bytes, metadata.uncompressed_bytes) // MIN_MESSAGE_BYTES
        most = min(max(most, 1), MAX_MESSAGES_A_BATCH)
        if not 1 <= messages <= most:
            raise InvalidArgument(
                f"invalid batch: it claims {messages:,} messages, but can have 1 to {most:,}"
            )
    if compression > 4:
        raise NotSupported(f"unknown compression {compression}; use LZ4, zlib, Zstandard or Snappy")
    if (due_ms := metadata.deliver_at_ms) and due_ms <= wall_ms():
        due_ms = 0
    count = messages if is_readable else 1
    return Inbound(batch, metadata, payload, count, size_bytes, due_ms, is_chunk, is_opaque)
