"""Checks a Kafka producer's batch, and turns it into the batch of an entry."""

from dataclasses import dataclass
from typing import Final

from crc32c import crc32c

from broker.api.refusal import Refusal
from broker.api.requests import ChecksumMismatch
from broker.protocols.kafka.configs import ProduceRules
from broker.protocols.kafka.errors import KafkaCode
from magnetar.entry import EntryHeader, WireProtocol, kafka
from magnetar.entry.compression import ExpandsTooFar
from magnetar.entry.encode import wrap_foreign
from magnetar.errors import InvalidFrame, MessageTooLarge
from tenants.policies import INT64_MAX

NO_TIMESTAMP: Final = -1
_KAFKA: Final = int(WireProtocol.KAFKA)


@dataclass(slots=True)
class Inbound:
    """A producer's batch whose records have been checked."""

    batch: bytes | memoryview
    records: int
    max_timestamp_ms: int
    content: bytes
    """The records without compression."""

    def encode(
        self, producer_name: str, sequence_ids: tuple[int, int] | None
    ) -> tuple[bytes, EntryHeader]:
        """Return the batch to store, which is Kafka's bytes behind a header, and that header."""
        return wrap_foreign(
            _KAFKA,
            self.batch,
            producer_name,
            sequence_ids,
            self.records,
            self.max_timestamp_ms,
            len(self.content),
        )


def check_header(batch: bytes | memoryview) -> kafka.BatchHeader:
    """Return the header of a partition's only batch. Raises InvalidFrame or Refusal."""
    if len(batch) > kafka.MAGIC_AT and batch[kafka.MAGIC_AT] < kafka.MAGIC:
        raise Refusal(
            KafkaCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
            "the old message formats are not supported; use a client for Kafka 0.11 or later",
        )
    header = kafka.header_of(batch)
    if header.attributes & kafka.CONTROL:
        raise InvalidFrame("a producer cannot send control batches")
    if header.attributes & kafka.TRANSACTIONAL and header.producer_id < 0:
        raise InvalidFrame("invalid Kafka batch: it is transactional, but has no producer id")
    if header.producer_id >= 0 and (header.producer_epoch < 0 or header.base_sequence < 0):
        raise InvalidFrame("invalid Kafka batch: it has a producer id, but no epoch or sequence")
    return header


def check_records(
    batch: memoryview, header: kafka.BatchHeader, rules: ProduceRules, now_ms: int
) -> Inbound:
    """Read every record, because a false count would give consumers wrong offsets.

    Raises ChecksumMismatch, InvalidFrame, MessageTooLarge or Refusal.
    """
    if len(batch) > rules.max_bytes:
        check_size(len(batch), rules)
    if crc32c(batch[kafka.CHECKED_FROM :]) != header.checksum:
        raise ChecksumMismatch("a batch was damaged in transit; send it again")
    try:
        content = kafka.decompressed(batch, header)
    except ExpandsTooFar as error:  # with this code, Java's producer splits the batch
        raise MessageTooLarge(f"{error}; send smaller batches") from None
    latest_ms, has_keys = kafka.summary_of(content, header)
    if (limit := rules.max_decompressed_bytes) is not None and len(content) > limit:
        _check_decompressed(content, header, limit)
    has_time_limit = rules.max_before_ms is not None or rules.max_after_ms is not None
    if has_time_limit and not rules.has_append_times:
        for time_ms, key, *_ in kafka.records_of(content, header):
            if key is not None or not rules.needs_keys:
                _check_time(time_ms, rules, now_ms)
    if rules.needs_keys and not has_keys:
        raise InvalidFrame("a record has no key; a compacted topic needs one in every record")
    attributes, stored = header.attributes, batch
    if rules.has_append_times:
        attributes, latest_ms = attributes | kafka.LOG_APPEND_TIME, now_ms
    # Sarama leaves the highest timestamp unset. A sum beyond 64 bits cannot be stored.
    is_stale = latest_ms != header.max_timestamp_ms and abs(latest_ms) <= INT64_MAX
    if is_stale or attributes != header.attributes:
        stamped = header._replace(attributes=attributes, max_timestamp_ms=latest_ms)
        stored = memoryview(kafka.encode(stamped, batch[kafka.HEADER.size :]))
    if not 0 <= latest_ms <= kafka.MAX_TIMESTAMP_MS:
        latest_ms = 0 if latest_ms < 0 else kafka.MAX_TIMESTAMP_MS
    return Inbound(stored, header.records, latest_ms, content)


def check_size(size_bytes: int, rules: ProduceRules) -> None:
    """Raise MessageTooLarge for a batch above the topic's `max.message.bytes`."""
    if size_bytes > rules.max_bytes:
        raise MessageTooLarge(
            f"the batch is too large: it has {size_bytes:,} bytes; this topic accepts"
            f" {rules.max_bytes:,} (config max.message.bytes, or policy max_message_size_bytes)"
        )


def _check_decompressed(content: bytes, header: kafka.BatchHeader, limit: int) -> None:
    if header.attributes & kafka.COMPRESSION and (size := kafka.max_record_bytes(content)) > limit:
        raise InvalidFrame(
            f"a record has {size:,} bytes before compression; this topic accepts {limit:,} (config"
            " max.decompressed.message.bytes)"
        )


def _check_time(time_ms: int, rules: ProduceRules, now_ms: int) -> None:
    is_early = time_ms < now_ms
    side, limit_ms = ("before", rules.max_before_ms) if is_early else ("after", rules.max_after_ms)
    if time_ms != NO_TIMESTAMP and limit_ms is not None and abs(time_ms - now_ms) > limit_ms:
        raise Refusal(
            KafkaCode.INVALID_TIMESTAMP,
            f"the timestamp {time_ms} is {abs(time_ms - now_ms):,} ms {side} the broker's time;"
            f" this topic accepts {limit_ms:,} (config message.timestamp.{side}.max.ms)",
        )
