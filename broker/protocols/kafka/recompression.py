"""Gives a batch the compression that its topic's `compression.type` names."""

import asyncio
import gzip
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import cramjam

from broker.protocols.kafka.configs import ProduceRules
from broker.protocols.kafka.inbound import Inbound, check_size
from magnetar.entry import kafka
from magnetar.entry.compression import zstd_compressed

_COMPRESS: Final[dict[str, Callable[[bytes, int], bytes]]] = {
    "uncompressed": lambda content, _: content,
    "gzip": lambda content, level: gzip.compress(content, min(max(level, -1), 9), mtime=0),
    "snappy": lambda content, _: bytes(cramjam.snappy.compress_raw(content)),
    # As in Kafka, the default level selects the fast compressor.
    "lz4": lambda content, level: _lz4_frame(content, 0 if level == 9 else min(level, 16)),
    "zstd": lambda content, level: zstd_compressed(content, min(level, 19)),
}
"""In the order of Kafka's codes. A higher level of zstd would need hundreds of megabytes."""


def _lz4_frame(content: bytes, level: int) -> bytes:
    """Kafka's clients read only independent blocks."""
    stream = cramjam.lz4.Compressor(level, content_checksum=False, block_linked=False)
    stream.compress(content)
    return bytes(stream.finish())


async def recompressed(checked: Inbound, rules: ProduceRules) -> Inbound:
    """Return the batch with the topic's compression, if it has one. Raises MessageTooLarge."""
    if (name := rules.compression) is None:
        return checked
    header, code = kafka.header_of(checked.batch), [*_COMPRESS].index(name)
    if header.attributes & kafka.COMPRESSION == code:
        return checked
    stored = await asyncio.to_thread(_COMPRESS[name], checked.content, rules.compression_level)
    check_size(kafka.HEADER.size + len(stored), rules)
    header = header._replace(attributes=header.attributes & ~kafka.COMPRESSION | code)
    return replace(checked, batch=kafka.encode(header, stored))
