"""Turns a delivered entry into the batches that a Pulsar consumer receives."""

from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from crc32c import crc32c

from broker.api.requests import Delivery
from broker.api.single_ids import EARLY_CHUNK, single_entry_id
from broker.protocols.pulsar.prefixes import Unprefixed
from magnetar.entry import (
    NO_SCHEMA_VERSION,
    Attribute,
    Codec,
    EntryView,
    Flag,
    WireProtocol,
    indexes_of,
    parse_header,
    parse_prefix,
    pulsar,
)
from magnetar.entry.compression import compress
from magnetar.entry.foreign import foreign_part
from magnetar.entry.headers import TAG_PROPERTY
from magnetar.entry.layout import CHUNK_PROPERTY, ENVELOPE_PROPERTY, NULL_PROPERTY
from magnetar.entry.pulsar_message_pb2 import MessageMetadata, Metadata

ZSTD: Final = 3
METADATA_BYTES: Final = 8 << 10
"""How much less than the policy allows is announced, because clients count only the payload."""
CHUNK_FIELDS_BYTES: Final = 128
_NO_METADATA: Final = Metadata(
    producer_name=b"", sequence_id=0, publish_time_ms=0
).SerializeToString()
UNREADABLE: Final = pulsar.PREFIX.pack(pulsar.MAGIC, 0, len(_NO_METADATA)) + _NO_METADATA
"""A batch with a wrong checksum."""

_EMPTY: Final = MessageMetadata(payload_bytes=0).SerializeToString()
_GAP: Final = len(_EMPTY).to_bytes(4, "big") + _EMPTY
_COMPACTED: Final = MessageMetadata(payload_bytes=0, compacted_out=True).SerializeToString()
_COMPACTED_GAP: Final = len(_COMPACTED).to_bytes(4, "big") + _COMPACTED
_WITHOUT_FIELDS: Final = Flag.LENGTHS | Flag.CHECKSUMS | Flag.DERIVED | Flag.SCHEMA_VERSIONS


class PartForm(Enum):
    """How a consumer gets some of a batch's messages."""

    BITMAP = auto()
    """The whole batch, with a bitmap of the messages to process."""
    GAPS = auto()
    """A batch in which the other messages are empty, and marked as compacted out."""
    SINGLES = auto()
    """Single messages with entry ids of their own."""


class Outbound(NamedTuple):
    """A batch for a consumer.

    `messages` is the size of the batch, including what the client skips. `pending` is a bitmap of
    the messages that are for this consumer, or 0 for all.
    """

    entry_id: int
    batch: bytes | memoryview
    messages: int
    pending: int = 0


def batches_of(
    delivery: Delivery,
    *,
    may_split: bool,
    max_bytes: int,
    form: PartForm = PartForm.BITMAP,
    unprefixed: Unprefixed | None = None,
) -> list[Outbound]:
    """Return the batches for a delivery. Raises InvalidFrame if the entry cannot be decoded.

    `may_split` allows single messages with their own entry ids, which are not ordered like others.
    A converted batch of more than `max_bytes` is compressed, if it then fits. `unprefixed`
    replaces the stored messages.
    """
    _, stored = parse_prefix(delivery.entry)
    header = parse_header(stored)
    everything = (1 << header.count) - 1
    wanted = everything & ~int.from_bytes(delivery.skip, "little")
    pending = 0 if wanted == everything else wanted
    if header.flags & Flag.FOREIGN and form is PartForm.BITMAP:
        protocol, batch = foreign_part(stored, header)
        if protocol == WireProtocol.PULSAR:
            return [Outbound(delivery.entry_id, batch, messages_of(delivery.entry), pending)]
    view = unprefixed or EntryView(stored, verify=False)
    if view.count == 1:
        return [_single(view, 0, delivery.entry_id, max_bytes)]
    if not may_split:
        return [Outbound(delivery.entry_id, _batch(view, max_bytes), view.count, pending)]
    # Copies can come from different producers and times, which one batch cannot express.
    is_uniform = not view.header.flags & Flag.PROVENANCE and _have_one_schema(
        view, range(view.count)
    )
    if is_uniform and form is not PartForm.SINGLES:
        if form is PartForm.GAPS:
            converted = _batch_of_only(view, wanted, max_bytes)
            pending = 0
        else:
            converted = _batch(view, max_bytes)
        if len(converted) <= max_bytes:
            return [Outbound(delivery.entry_id, converted, view.count, pending)]
    return [
        _single(view, index, single_entry_id(delivery.entry_id, index), max_bytes)
        for index in indexes_of(wanted)
    ]


def with_gaps(delivery: Delivery, max_bytes: int, unprefixed: Unprefixed | None = None) -> Outbound:
    """Return a batch in which the messages of a compacted entry have their original indexes.

    A reader needs them to resume within a batch. Its client skips the empty messages in between.
    """
    view = unprefixed or EntryView(parse_prefix(delivery.entry)[1], verify=False)
    kept = int.from_bytes(delivery.picked, "little")
    parts = [_GAP] * kept.bit_length()
    for place, index in enumerate(indexes_of(kept)):
        parts[index] = b"".join(_described(view, place, view.payload(place)))
    metadata = Metadata(**_batch_fields(view, 0), messages=len(parts))
    batch = _compressed(metadata, b"".join(parts), max_bytes)
    if len(batch) > max_bytes and view.count == 1:
        return _single(view, 0, delivery.entry_id, max_bytes)
    return Outbound(delivery.entry_id, batch, len(parts), kept if _GAP in parts else 0)


def in_chunks(whole: Outbound, max_bytes: int, name: bytes) -> list[Outbound]:
    """Cut a single message that is too large for the client into chunks, which the client joins.

    `name` must differ for each delivery. A batch, a chunk and an encrypted message stay whole.
    """
    metadata, payload = pulsar.split(memoryview(whole.batch))
    if len(payload) <= max_bytes and len(whole.batch) <= max_bytes + METADATA_BYTES:
        return [whole]
    step = max_bytes - metadata.ByteSize() - CHUNK_FIELDS_BYTES
    is_opaque = metadata.chunks > 1 or metadata.encryption_keys
    if metadata.HasField("messages") or is_opaque or step < max_bytes // 2:
        return [whole]
    starts, chunks = range(0, len(payload), step), []
    metadata.chunked_message_id = name
    metadata.chunks, metadata.chunked_bytes = len(starts), len(payload)
    for index, start in enumerate(starts):
        metadata.chunk_index = index
        entry_id = whole.entry_id | EARLY_CHUNK * (start != starts[-1])
        chunks.append(
            Outbound(entry_id, _framed(metadata, bytes(payload[start : start + step])), 1)
        )
    return chunks


def messages_of(entry: bytes) -> int:
    """Return the number of messages that a client finds in an entry, after decrypting it."""
    _, stored = parse_prefix(entry)
    header = parse_header(stored)
    if header.count == 1 and header.flags & Flag.FOREIGN:
        protocol, batch = foreign_part(stored, header)
        if protocol == WireProtocol.PULSAR:
            return pulsar.split(batch)[0].messages
    return header.count


def _single(view: EntryView, index: int, entry_id: int, max_bytes: int) -> Outbound:
    fields, payload = _message_fields(view, index), view.payload(index)
    if (envelope := _envelope(view, index)) is None:
        metadata = Metadata(**_batch_fields(view, index), **fields)
        return Outbound(entry_id, _compressed(metadata, payload, max_bytes), 1)
    metadata = pulsar.parse_metadata(envelope)
    metadata.ClearField("properties")
    metadata.ClearField("schema_version")  # a copy in another topic has another number
    if version := _batch_fields(view, index).get("schema_version"):
        metadata.schema_version = version
    metadata.MergeFrom(Metadata(properties=fields.get("properties", ())))
    return Outbound(entry_id, _framed(metadata, payload), metadata.messages)


def _envelope(view: EntryView, index: int) -> bytes | None:
    """Return the metadata of an opaque payload, also one that an older site has passed on."""
    if view.attributes(index) & Attribute.OPAQUE:
        return view.envelope(index, WireProtocol.PULSAR)
    with suppress(ValueError):
        found = b64decode(view.properties(index).get(ENVELOPE_PROPERTY, ""))
        if found and found[0] == WireProtocol.PULSAR:
            return found[1:]
    return None


def _batch(view: EntryView, max_bytes: int) -> bytes:
    payloads, parts = view.payloads(), list[bytes]()
    first = view.origin(0).sequence_id
    if view.header.flags & ~_WITHOUT_FIELDS:
        for index, payload in enumerate(payloads):
            parts += _described(view, index, payload)
    else:
        plain = MessageMetadata()
        for sequence_id, payload in enumerate(payloads, first):
            plain.payload_bytes, plain.sequence_id = len(payload), sequence_id
            described = plain.SerializeToString()
            parts += (len(described).to_bytes(4, "big"), described, payload)
    metadata = Metadata(**_batch_fields(view, 0), messages=view.count)
    if not _have_one_schema(view, range(view.count)):
        metadata.ClearField("schema_version")
    return _compressed(metadata, b"".join(parts), max_bytes)


def _batch_of_only(view: EntryView, wanted: int, max_bytes: int) -> bytes:
    parts = [_COMPACTED_GAP] * view.count
    for index in indexes_of(wanted):
        parts[index] = b"".join(_described(view, index, view.payload(index)))
    metadata = Metadata(**_batch_fields(view, 0), messages=view.count)
    return _compressed(metadata, b"".join(parts), max_bytes)


def _described(view: EntryView, index: int, payload: bytes) -> tuple[bytes, bytes, bytes]:
    described = MessageMetadata(
        payload_bytes=len(payload),
        sequence_id=max(view.origin(index).sequence_id, 0),
        **_message_fields(view, index),
    ).SerializeToString()
    return len(described).to_bytes(4, "big"), described, payload


def _have_one_schema(view: EntryView, indexes: Sequence[int]) -> bool:
    has_versions = view.header.flags & Flag.SCHEMA_VERSIONS or isinstance(view, Unprefixed)
    return not has_versions or len({*map(view.schema_version, indexes)}) == 1


def _batch_fields(view: EntryView, index: int) -> dict[str, Any]:
    name, sequence_id, time_ms, _ = view.origin(index)
    fields = {
        "producer_name": name.encode(),
        "sequence_id": max(sequence_id, 0),
        "publish_time_ms": max(time_ms, 0),
    }
    if (version := view.schema_version(index)) != NO_SCHEMA_VERSION:
        fields["schema_version"] = version.to_bytes(8, "big", signed=True)
    return fields


def _message_fields(view: EntryView, index: int) -> dict[str, Any]:
    """Return the fields that a message has both in a batch and alone."""
    fields: dict[str, Any] = {}
    texts = view.properties(index)
    if texts.pop(ENVELOPE_PROPERTY, None) or view.attributes(index) & Attribute.OPAQUE:
        texts.pop(CHUNK_PROPERTY, None)
    if texts.pop(NULL_PROPERTY, None) or view.is_null(index):
        fields["null_value"] = True
    pairs = {name.encode(): value.encode() for name, value in texts.items()}
    if view.header.flags & Flag.HEADERS:
        pairs = {name: value or b"" for name, value in view.headers(index)} | pairs
    if (tag := view.tag(index)) is not None:
        pairs[TAG_PROPERTY.encode()] = tag.encode()
    if pairs:
        fields["properties"] = [{"key": name, "value": value} for name, value in pairs.items()]
    if (key := view.partition_key(index)) is not None:
        fields["partition_key"] = key.encode()
        if view.attributes(index) & Attribute.BINARY_PARTITION_KEY:
            fields["partition_key_is_base64"] = True
    if (ordering_key := view.ordering_key_bytes(index)) is not None:
        fields["ordering_key"] = ordering_key
    if (time_ms := view.event_time_ms(index)) > 0:
        fields["event_time_ms"] = time_ms
    return fields


def _compressed(metadata: Metadata, payload: bytes, max_bytes: int) -> bytes:
    metadata.uncompressed_bytes = len(payload)
    # Clients discard a compressed batch that is still too large.
    is_large = len(payload) + metadata.ByteSize() > max_bytes
    if is_large and len(smaller := compress(payload, Codec.ZSTD)) <= max_bytes:
        metadata.compression, payload = ZSTD, smaller
    return _framed(metadata, payload)


def _framed(metadata: Metadata, payload: bytes) -> bytes:
    encoded = metadata.SerializeToString()
    checked = len(encoded).to_bytes(4, "big") + encoded
    checksum = crc32c(payload, crc32c(checked))
    return pulsar.PREFIX.pack(pulsar.MAGIC, checksum, len(encoded)) + encoded + payload
