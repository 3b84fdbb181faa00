"""Decodes and encodes the most frequent messages, those of Produce for one partition, in one step.

They are the same as with `codec`, which handles whatever these functions return None for.
"""

from __future__ import annotations

import struct
from typing import Final

from broker.protocols.kafka.codec import Reader
from broker.protocols.kafka.messages.records import (
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
    ProduceTopic,
)

VERSION: Final = 9

_ONE_ITEM: Final = 2
_MAX_SHORT: Final = 0x7F
"""The highest varint of one byte. The varint of a length is the length plus one."""
_BEFORE_NAME: Final = struct.Struct(">hiBB")
"""Acks, timeout, the length of the topics, and the length of the name."""
_AFTER_NAME: Final = struct.Struct(">Bi")
"""The length of the partitions, and the index."""
_NO_TAGS: Final = bytes(3)
"""The end of the partition, of the topic and of the request."""
_RESULT: Final = struct.Struct(">BihqqqBxxxix")
"""What follows the name. The zeros are the null error message, and the absent tagged fields."""
_NO_ITEMS: Final = 1


def decode_request(frame: bytes, at: int) -> ProduceRequest | None:
    """Return the request at this offset, if it is valid and has one batch and short names."""
    try:
        id_length, id_at = frame[at], at + 1
        at += id_length or 1
        transactional_id = frame[id_at:at].decode() if id_length else None
        acks, timeout_ms, topics, name_length = _BEFORE_NAME.unpack_from(frame, at)
        if id_length > _MAX_SHORT or topics != _ONE_ITEM or not 0 < name_length <= _MAX_SHORT:
            return None
        at += _BEFORE_NAME.size
        name_end = at + name_length - 1
        name = frame[at:name_end].decode()
        partitions, index = _AFTER_NAME.unpack_from(frame, name_end)
        if partitions != _ONE_ITEM:
            return None
        reader = Reader(frame, name_end + _AFTER_NAME.size)
        size_bytes = reader.varint() - 1
    except (IndexError, struct.error, UnicodeDecodeError):
        return None
    if size_bytes < 0 or frame[(end := reader.at + size_bytes) :] != _NO_TAGS:
        return None
    partition = ProducePartition(index, memoryview(frame)[reader.at : end])
    return ProduceRequest(transactional_id, acks, timeout_ms, [ProduceTopic(name, [partition])])


def encode_response(response: ProduceResponse) -> bytes | None:
    """Return the bytes of a response, if it has one partition, a short name and no error text."""
    if len(response.topics) != 1 or len((topic := response.topics[0]).partitions) != 1:
        return None
    name, one = topic.name.encode(), topic.partitions[0]
    if len(name) >= _MAX_SHORT or one.message is not None or one.record_errors:
        return None
    offsets = one.base_offset, one.append_time_ms, one.start_offset
    result = _RESULT.pack(
        _ONE_ITEM, one.index, one.error, *offsets, _NO_ITEMS, response.throttle_ms
    )
    return b"%c%c%b%b" % (_ONE_ITEM, len(name) + 1, name, result)
