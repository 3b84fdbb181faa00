"""Checks a Kafka producer's batch, and turns it into the batch of an entry."""

from __future__ import annotations

from typing import NamedTuple

from crc32c import crc32c

from broker.api.refusal import Refusal
from broker.api.requests import ChecksumMismatch
from broker.protocols.kafka.errors import Code
from magnetar.entry import WireProtocol, encode_foreign, kafka
from magnetar.errors import InvalidFrame


class Inbound(NamedTuple):
    """A producer's batch whose records have been checked."""

    batch: bytes | memoryview
    records: int
    max_timestamp_ms: int
    content: bytes
    """The records without compression."""

    def encode(self, producer_name: str, sequence_ids: tuple[int, int] | None) -> bytes:
        """Return the batch to store: Kafka's bytes behind Magnetar's header."""
        return encode_foreign(
            WireProtocol.KAFKA,
            self.batch,
            producer_name,
            sequence_ids,
            count=self.records,
            publish_time_ms=self.max_timestamp_ms,
            uncompressed_bytes=len(self.content),
        )


def check_header(batch: bytes | memoryview) -> kafka.BatchHeader:
    """Return the header of a partition's only batch. Raises InvalidFrame or Refusal."""
    if len(batch) > kafka.MAGIC_AT and batch[kafka.MAGIC_AT] < kafka.MAGIC:
        raise Refusal(
            Code.UNSUPPORTED_FOR_MESSAGE_FORMAT,
            "the old message formats are not supported; use a client for Kafka 0.11 or later",
        )
    header = kafka.header_of(batch)
    if header.attributes & kafka.CONTROL:
        raise InvalidFrame("a producer cannot send control batches")
    if header.attributes & kafka.TRANSACTIONAL and header.producer_id < 0:
        raise InvalidFrame("invalid Kafka batch: it is transactional, but has no producer id")
    if header.producer_id >= 0 and min(header.producer_epoch, header.base_sequence) < 0:
        raise InvalidFrame("invalid Kafka batch: it has a producer id, but no epoch or sequence")
    return header


def check_records(
    batch: memoryview, header: kafka.BatchHeader, *, needs_keys: bool, append_time_ms: int | None
) -> Inbound:
    """Read every record, because a false count would give consumers wrong offsets.

    `append_time_ms` replaces the producer's timestamps. Raises ChecksumMismatch or InvalidFrame.
    """
    if crc32c(batch[kafka.CHECKED_FROM :]) != header.checksum:
        raise ChecksumMismatch("a batch was damaged in transit; send it again")
    content = kafka.decompressed(batch, header)
    latest_ms, has_keys = kafka.summary_of(content, header)
    if needs_keys and not has_keys:
        raise InvalidFrame("a record has no key; a compacted topic needs one in every record")
    if append_time_ms is not None:
        attributes = header.attributes | kafka.LOG_APPEND_TIME
        stamped = header._replace(attributes=attributes, max_timestamp_ms=append_time_ms)
        replaced = kafka.encode(stamped, batch[kafka.HEADER.size :])
        return Inbound(replaced, header.records, append_time_ms, content)
    return Inbound(batch, header.records, min(max(0, latest_ms), kafka.MAX_TIMESTAMP_MS), content)
