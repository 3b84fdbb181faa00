"""Builds batches as Pulsar's producers do."""

import zlib

import cramjam
import lz4.block
import zstandard
from crc32c import crc32c

from magnetar.entry import WireProtocol, encode_foreign
from magnetar.entry.pulsar import count_of
from magnetar.entry.pulsar_message_pb2 import MessageMetadata, Metadata

COMPRESS = {
    0: bytes,
    1: lambda content: lz4.block.compress(content, store_size=False),
    2: zlib.compress,
    3: zstandard.compress,
    4: lambda content: bytes(cramjam.snappy.compress_raw(content)),
}


def framed(metadata: Metadata, payload: bytes) -> bytes:
    encoded = metadata.SerializeToString()
    checked = len(encoded).to_bytes(4, "big") + encoded + payload
    return b"\x0e\x01" + crc32c(checked).to_bytes(4, "big") + checked


def single(value: bytes, **fields) -> tuple[Metadata, bytes]:
    """Return the metadata and payload of a message that is sent without a batch."""
    defaults = {"producer_name": b"p", "sequence_id": 0, "publish_time_ms": 1_700_000_000_000}
    metadata = Metadata(**{**defaults, **fields}, uncompressed_bytes=len(value))
    return metadata, COMPRESS[metadata.compression](value)


def batch(messages: list[tuple[bytes, dict]], **fields) -> tuple[Metadata, bytes]:
    """Return the metadata and payload of a batch of (value, fields of the message)."""
    content = b""
    for value, own in messages:
        encoded = MessageMetadata(payload_bytes=len(value), **own).SerializeToString()
        content += len(encoded).to_bytes(4, "big") + encoded + value
    return single(content, messages=len(messages), **fields)


def foreign(metadata: Metadata, payload: bytes, name: str = "p", ids=None) -> bytes:
    return encode_foreign(
        WireProtocol.PULSAR,
        framed(metadata, payload),
        name,
        ids,
        count=count_of(metadata),
        publish_time_ms=metadata.publish_time_ms,
        uncompressed_bytes=metadata.uncompressed_bytes,
    )
