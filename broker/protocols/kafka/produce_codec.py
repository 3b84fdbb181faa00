"""Decodes and encodes the most frequent messages, those of Produce, in one pass.

They are the same as with `codec`, which handles whatever these functions return None for.
"""

import struct
from typing import Final

from broker.protocols.kafka.codec import MAX_ITEMS, KafkaReader
from broker.protocols.kafka.messages.records import (
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
    ProduceTopic,
)
from magnetar.varint import varint

VERSION: Final = 9

_MAX_SHORT: Final = 0x7F
"""The highest varint of one byte. The varint of a length is the length plus one."""
_BEFORE_TOPICS: Final = struct.Struct(">hiB")
"""Acks, timeout, and the length of the topics."""
_BEFORE_RECORDS: Final = struct.Struct(">iBB")
"""The index of a partition, and the first two bytes of the size of its records."""
_NO_TAGS: Final = b"\0"
_RESULT: Final = struct.Struct(">ihqqqBxx")
"""A partition without errors of records. The zeros are the null message, and no tagged fields."""
_END: Final = struct.Struct(">ix")
_NO_ITEMS: Final = 1


def decode_request(frame: bytes, at: int) -> ProduceRequest | None:
    """Return the request at this offset, if it is valid, and has short names and few topics."""
    topics = []
    view = memoryview(frame)
    items_left = MAX_ITEMS - _MAX_SHORT
    try:
        id_size = frame[at]
        transactional_id = frame[at + 1 : at + id_size].decode() if id_size else None
        at += id_size or 1
        acks, timeout_ms, topics_size = _BEFORE_TOPICS.unpack_from(frame, at)
        at += _BEFORE_TOPICS.size
        if id_size > _MAX_SHORT or not 0 < topics_size <= _MAX_SHORT:
            return None
        for _ in range(topics_size - 1):
            if not 0 < (name_size := frame[at]) <= _MAX_SHORT:
                return None
            partitions: list[ProducePartition] = []
            topics.append(ProduceTopic(frame[at + 1 : at + name_size].decode(), partitions))
            at += name_size
            count, at = (frame[at], at + 1) if frame[at] <= _MAX_SHORT else _varint(frame, at)
            if not count or (items_left := items_left - count) < 0:
                return None
            for _ in range(count - 1):
                index, size, high = _BEFORE_RECORDS.unpack_from(frame, at)
                if size > _MAX_SHORT >= high:
                    size = size - 0x80 | high << 7
                    at += _BEFORE_RECORDS.size
                else:
                    size, at = _varint(frame, at + _BEFORE_RECORDS.size - 2)
                if not size or frame[end := at + size - 1]:
                    return None
                partitions.append(ProducePartition(index, view[at:end]))
                at = end + 1
            if frame[at]:
                return None
            at += 1
    except IndexError, struct.error, UnicodeDecodeError:
        return None
    if frame[at:] != _NO_TAGS:
        return None
    return ProduceRequest(transactional_id, acks, timeout_ms, topics)


def _varint(frame: bytes, at: int) -> tuple[int, int]:
    reader = KafkaReader(frame, at)
    return reader.varint(), reader.at


def encode_response(response: ProduceResponse) -> bytes | None:
    """Return the bytes of a response, if it has no error text."""
    parts = [varint(len(response.topics) + 1)]
    pack = _RESULT.pack
    for topic in response.topics:
        name = topic.name.encode()
        parts += varint(len(name) + 1), name, varint(len(topic.partitions) + 1)
        for one in topic.partitions:
            if one.message is not None or one.record_errors:
                return None
            offsets = one.base_offset, one.append_time_ms, one.start_offset
            parts.append(pack(one.index, one.error, *offsets, _NO_ITEMS))
        parts.append(_NO_TAGS)
    parts.append(_END.pack(response.throttle_ms))
    return b"".join(parts)
