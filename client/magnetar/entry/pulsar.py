"""Reads the batches of Pulsar's producers. Numbers are big-endian.

    u16 magic, u32 CRC32C of the rest, u32 size of the metadata, Metadata, payload

If the metadata has `messages`, the decompressed payload has, for each message, a u32 size, a
`MessageMetadata` and its value. An encrypted batch or a chunk is read as one opaque message.
"""

import struct
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from google.protobuf.message import DecodeError

from magnetar.cluster_names import CLUSTERS_PROPERTY
from magnetar.entry.compression import (
    Decompress,
    decompress_exactly,
    lz4_block,
    snappy_block,
    zlib_stream,
    zstd_frame,
)
from magnetar.entry.encode import Columns, encode_batch
from magnetar.entry.headers import TAG_PROPERTY, encode_headers, key_text, properties_of
from magnetar.entry.layout import (
    CHUNK_PROPERTY,
    NO_SCHEMA_VERSION,
    Attribute,
    Codec,
    WireProtocol,
)
from magnetar.entry.pulsar_message_pb2 import MessageMetadata, Metadata
from magnetar.errors import InvalidArgument, InvalidFrame, MessageTooLarge

MAGIC: Final = 0x0E01
PREFIX: Final = struct.Struct(">HII")
_PREFIX_BYTES: Final = PREFIX.size
CHECKED_FROM: Final = 6
"""The offset of the first byte that the checksum covers."""
MAX_NUMBER: Final = (1 << 62) - 1
"""A mask that makes an unsigned sequence id or time fit into a column."""
LOCAL_CLUSTER: Final = b"__local__"

_DECOMPRESS: Final[dict[int, Decompress]] = {
    1: lz4_block,
    2: zlib_stream,
    3: zstd_frame,
    4: snappy_block,
}

AnyMetadata = Metadata | MessageMetadata


def split(batch: memoryview) -> tuple[Metadata, memoryview]:
    """Return a batch's metadata and payload. Raises InvalidFrame; the checksum is not verified."""
    _, encoded, payload_at = head_of(batch)
    return parse_metadata(encoded), batch[payload_at:]


def head_of(batch: memoryview) -> tuple[int, bytes, int]:
    """Return a batch's checksum, encoded metadata and payload offset. Raises InvalidFrame."""
    size_bytes = len(batch)
    magic, checksum, size = PREFIX.unpack_from(batch) if size_bytes >= _PREFIX_BYTES else (0, 0, 0)
    end = _PREFIX_BYTES + size
    if magic != MAGIC or end > size_bytes:
        raise InvalidFrame("invalid Pulsar batch: it must begin with a checksum and its metadata")
    return checksum, batch[_PREFIX_BYTES:end].tobytes(), end


def parse_metadata(encoded: bytes) -> Metadata:
    try:
        return Metadata.FromString(encoded)
    except DecodeError as error:
        raise InvalidFrame(f"invalid Pulsar batch: {error}") from error


def is_opaque(metadata: Metadata) -> bool:
    return metadata.chunks > 1 or len(metadata.encryption_keys) > 0


def schema_version_of(metadata: Metadata) -> int:
    if len(metadata.schema_version) != 8:
        return NO_SCHEMA_VERSION
    return int.from_bytes(metadata.schema_version, "big", signed=True)


def count_of(metadata: Metadata) -> int:
    """Return the number of messages that the batch has in a topic."""
    messages = metadata.messages
    return 1 if messages == 1 or is_opaque(metadata) else messages


def decompressed(metadata: Metadata, payload: memoryview, size_bytes: int | None = None) -> bytes:
    """Return a payload that is not encrypted, without its compression. Raises InvalidFrame."""
    if not metadata.compression:
        return bytes(payload)
    if metadata.compression not in _DECOMPRESS:
        raise InvalidFrame(f"invalid Pulsar batch: unknown compression {metadata.compression}")
    size_bytes = metadata.uncompressed_bytes if size_bytes is None else size_bytes
    return decompress_exactly(_DECOMPRESS[metadata.compression], payload, size_bytes)


def keys_of(batch: memoryview, count: int) -> list[str | None] | None:
    """Return what `EntryView.keys` would, without converting it. Raises InvalidFrame."""
    metadata, payload = split(batch)
    if not metadata.HasField("messages") or is_opaque(metadata):
        keys = [_key_of(metadata)]
    else:
        keys = [_key_of(one) for one, _ in _messages(decompressed(metadata, payload), count)]
    if len(keys) != count:
        raise InvalidFrame(f"invalid Pulsar batch: it has {len(keys)} messages, not {count}")
    return None if keys.count(None) == count else keys


def _key_of(message: AnyMetadata) -> str | None:
    if message.HasField("ordering_key"):
        return key_text(message.ordering_key)[0]
    if message.HasField("partition_key") and not message.null_partition_key:
        return key_text(message.partition_key)[0]
    return None


def to_columns(
    metadata: Metadata,
    payload: memoryview,
    producer_name: str,
    count: int,
    *,
    deliver_at_ms: int = 0,
    codec: Codec = Codec.NONE,
    deduplicated: bool = True,
) -> bytes:
    """Encode the `count` messages of a Pulsar batch as columns. Raises InvalidFrame."""
    opaque = is_opaque(metadata)
    messages: list[tuple[AnyMetadata, bytes]]
    if opaque:
        messages = [(metadata, bytes(payload))]
    elif metadata.HasField("messages"):
        messages = [*_messages(decompressed(metadata, payload), count)]
    else:
        messages = [(metadata, decompressed(metadata, payload))]
    if len(messages) != count:
        raise InvalidFrame(f"invalid Pulsar batch: it has {len(messages)} messages, not {count}")
    described = [one for one, _ in messages]
    columns, first = _columns(metadata, described), metadata.sequence_id & MAX_NUMBER
    ids = [one.sequence_id & MAX_NUMBER for one in described]
    if all(before < after for before, after in pairwise(ids)) and ids[-1]:
        first, columns.sequence_ids = ids[0], None if ids[-1] - ids[0] == count - 1 else ids
    if opaque:
        columns.attributes = [(columns.attributes or [0])[0] | Attribute.OPAQUE]
        columns.envelopes = [bytes([WireProtocol.PULSAR]) + metadata.SerializeToString()]
    elif columns.partition_keys and not all(value for _, value in messages):
        columns.attributes = [
            bits | Attribute.EMPTY_TOMBSTONE * (key is not None and not (value or one.null_value))
            for bits, key, (one, value) in zip(
                columns.attributes or [0] * count, columns.partition_keys, messages, strict=True
            )
        ]
    if deliver_at_ms:
        columns.deliver_at_ms = [deliver_at_ms] * count
    try:
        return encode_batch(
            producer_name,
            first,
            [value for _, value in messages],
            publish_time_ms=metadata.publish_time_ms & MAX_NUMBER,
            codec=codec,
            columns=columns,
            deduplicated=deduplicated,
        )
    except (InvalidArgument, MessageTooLarge) as error:
        raise InvalidFrame(f"invalid Pulsar batch: {error}") from error


def _messages(content: bytes, count: int) -> Iterator[tuple[MessageMetadata, bytes]]:
    at = 0
    for _ in range(count):
        start = at + 4 + int.from_bytes(content[at : at + 4], "big")
        try:
            metadata = MessageMetadata.FromString(content[at + 4 : start])
        except DecodeError:
            return
        at = start + metadata.payload_bytes
        if not start <= at <= len(content):
            return
        yield metadata, content[start:at]


def _columns(batch: Metadata, messages: Sequence[AnyMetadata]) -> Columns:
    """Return the columns of these messages, leaving out those that have only default values."""
    attributes: list[int] = []
    partition_keys: list[str | None] = []
    ordering_keys: list[str | None] = []
    tags: list[str | None] = []
    properties: list[dict[str, str] | None] = []
    headers: list[bytes | None] = []
    clusters = [name for name in batch.replicate_to if name != LOCAL_CLUSTER]
    for one in messages:
        bits, key, ordering_key = Attribute.NULL_VALUE * one.null_value, None, None
        if one.HasField("partition_key") and not one.null_partition_key:
            key, is_binary = key_text(one.partition_key)
            bits |= Attribute.BINARY_PARTITION_KEY * (is_binary or one.partition_key_is_base64)
        if one.HasField("ordering_key"):
            ordering_key, is_binary = key_text(one.ordering_key)
            bits |= Attribute.BINARY_ORDERING_KEY * is_binary
        texts, block = None, None
        if one.properties:
            pairs = [(pair.key, pair.value) for pair in one.properties]
            texts = properties_of(pairs)
            block = None if len(texts) == len(pairs) else encode_headers(pairs)
        if batch.replicate_to:
            texts = {**(texts or {}), CLUSTERS_PROPERTY: key_text(b",".join(clusters))[0]}
        if batch.chunks > 1:
            label = (
                f"{batch.chunk_index + 1}/{batch.chunks} {key_text(batch.chunked_message_id)[0]}"
            )
            texts = {**(texts or {}), CHUNK_PROPERTY: label}
        tags.append(texts.pop(TAG_PROPERTY, None) if texts else None)
        attributes.append(bits)
        partition_keys.append(key)
        ordering_keys.append(ordering_key)
        properties.append(texts or None)
        headers.append(block)
    columns = Columns(
        event_times_ms=[one.event_time_ms & MAX_NUMBER for one in messages],
        partition_keys=partition_keys,
        ordering_keys=ordering_keys,
        tags=tags,
        properties=properties,
        attributes=attributes,
        headers=headers,
    )
    columns.schema_versions = [schema_version_of(batch)] * len(messages)
    return columns.without_defaults()
