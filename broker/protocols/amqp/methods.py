"""Encodes and decodes the frames of AMQP 0-9-1, with RabbitMQ's extensions."""

import re
import struct
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Any, Final, NamedTuple

from broker.api.refusal import Refusal
from broker.features.queues.routing.message import Message, address
from broker.features.queues.routing.table import long_string, short_string
from broker.protocols.amqp.errors import AmqpCode
from magnetar.errors import InvalidFrame

PROTOCOL_HEADER: Final = b"AMQP\0\0\x09\x01"
FRAME_HEADER: Final = struct.Struct(">BHI")
"""The type, the channel and the size of the payload."""
FRAME_END: Final = b"\xce"
FRAME_OVERHEAD_BYTES: Final = FRAME_HEADER.size + 1
METHOD, HEADER, BODY, HEARTBEAT = 1, 2, 3, 8
HEARTBEAT_FRAME: Final = FRAME_HEADER.pack(HEARTBEAT, 0, 0) + FRAME_END

_CONTENT: Final = struct.Struct(">HHQ")
_TAG_AND_FLAGS: Final = struct.Struct(">QB")
_BASIC: Final = 60
_EXCHANGE_AT: Final = FRAME_HEADER.size + 6
"""Where the frame of `basic.publish` has its exchange, which the routing key follows."""
_CONTENT_START: Final = struct.Struct(">BHIHHQ")
"""A frame header, followed by the fixed fields of a content header."""
ACK_FRAME: Final = struct.Struct(">xH8xQBx")
"""The channel, the delivery tag and the flags in the frame of `basic.ack`."""
_ACK_FRAMES: Final = re.compile(rb"(?:\x01(?!\0\0)..\0\0\0\x0d\0\x3c\0\x50.{9}\xce)+", re.DOTALL)
_SIZES: Final = {"o": 1, "h": 2, "l": 4, "q": 8}


class Method(Enum):
    """A class id, a method id, and a letter for each field.

    The letters o, h, l and q are numbers of 1, 2, 4 and 8 bytes, and b is a bit. The letter s is a
    short string, and S is a long string or a table.
    """

    CONNECTION_START = 10, 10, "ooSSS"
    CONNECTION_START_OK = 10, 11, "SsSs"
    CONNECTION_TUNE = 10, 30, "hlh"
    CONNECTION_TUNE_OK = 10, 31, "hlh"
    CONNECTION_OPEN = 10, 40, "ssb"
    CONNECTION_OPEN_OK = 10, 41, "s"
    CONNECTION_CLOSE = 10, 50, "hshh"
    CONNECTION_CLOSE_OK = 10, 51, ""
    CONNECTION_BLOCKED = 10, 60, "s"
    CONNECTION_UNBLOCKED = 10, 61, ""
    CONNECTION_UPDATE_SECRET = 10, 70, "Ss"
    CONNECTION_UPDATE_SECRET_OK = 10, 71, ""
    CHANNEL_OPEN = 20, 10, "s"
    CHANNEL_OPEN_OK = 20, 11, "S"
    CHANNEL_FLOW = 20, 20, "b"
    CHANNEL_FLOW_OK = 20, 21, "b"
    CHANNEL_CLOSE = 20, 40, "hshh"
    CHANNEL_CLOSE_OK = 20, 41, ""
    ACCESS_REQUEST = 30, 10, "sbbbbb"
    ACCESS_REQUEST_OK = 30, 11, "h"
    EXCHANGE_DECLARE = 40, 10, "hssbbbbbS"
    EXCHANGE_DECLARE_OK = 40, 11, ""
    EXCHANGE_DELETE = 40, 20, "hsbb"
    EXCHANGE_DELETE_OK = 40, 21, ""
    EXCHANGE_BIND = 40, 30, "hsssbS"
    EXCHANGE_BIND_OK = 40, 31, ""
    EXCHANGE_UNBIND = 40, 40, "hsssbS"
    EXCHANGE_UNBIND_OK = 40, 51, ""
    QUEUE_DECLARE = 50, 10, "hsbbbbbS"
    QUEUE_DECLARE_OK = 50, 11, "sll"
    QUEUE_BIND = 50, 20, "hsssbS"
    QUEUE_BIND_OK = 50, 21, ""
    QUEUE_PURGE = 50, 30, "hsb"
    QUEUE_PURGE_OK = 50, 31, "l"
    QUEUE_DELETE = 50, 40, "hsbbb"
    QUEUE_DELETE_OK = 50, 41, "l"
    QUEUE_UNBIND = 50, 50, "hsssS"
    QUEUE_UNBIND_OK = 50, 51, ""
    BASIC_QOS = 60, 10, "lhb"
    BASIC_QOS_OK = 60, 11, ""
    BASIC_CONSUME = 60, 20, "hssbbbbS"
    BASIC_CONSUME_OK = 60, 21, "s"
    BASIC_CANCEL = 60, 30, "sb"
    BASIC_CANCEL_OK = 60, 31, "s"
    BASIC_PUBLISH = 60, 40, "hssbb"
    BASIC_RETURN = 60, 50, "hsss"
    BASIC_DELIVER = 60, 60, "sqbss"
    BASIC_GET = 60, 70, "hsb"
    BASIC_GET_OK = 60, 71, "qbssl"
    BASIC_GET_EMPTY = 60, 72, "s"
    BASIC_ACK = 60, 80, "qb"
    BASIC_REJECT = 60, 90, "qb"
    BASIC_RECOVER_ASYNC = 60, 100, "b"
    BASIC_RECOVER = 60, 110, "b"
    BASIC_RECOVER_OK = 60, 111, ""
    BASIC_NACK = 60, 120, "qbb"
    CONFIRM_SELECT = 85, 10, "b"
    CONFIRM_SELECT_OK = 85, 11, ""
    TX_SELECT = 90, 10, ""
    TX_SELECT_OK = 90, 11, ""
    TX_COMMIT = 90, 20, ""
    TX_COMMIT_OK = 90, 21, ""
    TX_ROLLBACK = 90, 30, ""
    TX_ROLLBACK_OK = 90, 31, ""

    __hash__ = object.__hash__  # that of `Enum` runs in Python, for each frame

    def __init__(self, class_id: int, method_id: int, fields: str) -> None:
        self.ids = class_id, method_id
        self.prefix = struct.pack(">HH", class_id, method_id)
        self.fields = fields


_BY_PREFIX: Final = {one.prefix: one for one in Method}
_PUBLISH: Final = Method.BASIC_PUBLISH
_DELIVER: Final = Method.BASIC_DELIVER
MAX_CACHED_BYTES: Final = 600


def decode_method(payload: bytes) -> tuple[Method, list[Any]]:
    """Return a method and its fields. Raises InvalidFrame, or Refusal for an unknown method."""
    if (method := _BY_PREFIX.get(payload[:4])) is None:
        raise Refusal(AmqpCode.NOT_IMPLEMENTED, f"unknown method {payload[:4].hex()}")
    if method is _PUBLISH and len(payload) <= MAX_CACHED_BYTES:
        return method, [*_cached_fields(method, payload)]
    return method, _fields(method, payload)


def _fields(method: Method, payload: bytes) -> list[Any]:
    values: list[Any] = []
    at, bit = 4, 0
    try:
        for kind in method.fields:
            if kind == "b":
                at += not bit
                values.append(bool(payload[at - 1] >> bit & 1))
                bit += 1
            elif kind == "s":
                start, at = at + 1, at + 1 + payload[at]
                values.append(payload[start:at].decode())
            elif kind == "S":
                start, at = at + 4, at + 4 + int.from_bytes(payload[at : at + 4], "big")
                values.append(payload[start:at])
            else:
                start, at = at, at + _SIZES[kind]
                values.append(int.from_bytes(payload[start:at], "big"))
    except IndexError:
        at = -1
    except UnicodeDecodeError:
        raise InvalidFrame(f"invalid {method.name}: a name or key is not UTF-8") from None
    if at != len(payload):
        raise InvalidFrame(f"invalid {method.name}: its fields do not match its size")
    return values


_cached_fields: Final = lru_cache(1024)(_fields)
_cached_string: Final = lru_cache(1024)(short_string)


def method_frame(channel: int, method: Method, *values: Any) -> bytes:
    """Encode a method with its fields. A number that is too large becomes its field's maximum."""
    payload, bit = bytearray(method.prefix), 0
    for kind, value in zip(method.fields, values, strict=True):
        if kind == "b":
            payload += b"" if bit else b"\0"
            payload[-1] |= bool(value) << bit
            bit += 1
        elif kind in "sS":
            payload += short_string(value) if kind == "s" else long_string(value)
        else:
            payload += min(value, 256 ** _SIZES[kind] - 1).to_bytes(_SIZES[kind], "big")
    return frame(METHOD, channel, payload)


def delivery_frames(
    channel: int,
    consumer_tag: str,
    first_tag: int,
    messages: Sequence[Message],
    redelivered: Sequence[bool],
    max_frame_bytes: int,
) -> bytes:
    """Encode `basic.deliver` and the content of each message, with consecutive delivery tags."""
    head = _DELIVER.prefix + _cached_string(consumer_tag)
    fixed_bytes = len(head) + _TAG_AND_FLAGS.size
    parts: list[bytes] = []
    for at, message in enumerate(messages):
        target = address(message.exchange, message.routing_key)
        start = FRAME_HEADER.pack(METHOD, channel, fixed_bytes + len(target))
        tag = _TAG_AND_FLAGS.pack(first_tag + at, redelivered[at])
        parts += start, head, tag, target, FRAME_END
        parts += content_frames(channel, message, max_frame_bytes)
    return b"".join(parts)


def frame(kind: int, channel: int, payload: bytes | bytearray) -> bytes:
    return FRAME_HEADER.pack(kind, channel, len(payload)) + payload + FRAME_END


def decode_content_header(payload: bytes) -> tuple[int, bytes]:
    """Return the size of the body, and the encoded properties. Raises InvalidFrame."""
    if len(payload) < _CONTENT.size or _CONTENT.unpack_from(payload)[0] != _BASIC:
        raise InvalidFrame("invalid content header")
    return _CONTENT.unpack_from(payload)[2], payload[_CONTENT.size :]


class Publishes(NamedTuple):
    """Consecutive messages of one channel for one exchange, or for one key of the default one."""

    channel: int
    messages: list[tuple[bytes, bytes, bytes]]
    """The payload of `basic.publish`, the encoded properties and the body of each message."""
    size_bytes: int
    """The size of all their frames."""


def peek_publishes(data: bytearray, max_frame_bytes: int, max_messages: int) -> Publishes | None:
    """Return the complete, well-framed messages with one body frame each at the start of `data`."""
    if not data.startswith(_PUBLISH.prefix, FRAME_HEADER.size):
        return None
    messages: list[tuple[bytes, bytes, bytes]] = []
    at, channel = 0, FRAME_HEADER.unpack_from(data)[1]
    with memoryview(data) as view, suppress(struct.error, IndexError):  # the rest has not arrived
        exchange_bytes = data[_EXCHANGE_AT]
        target_end = _EXCHANGE_AT + 1 + (exchange_bytes or 1 + data[_EXCHANGE_AT + 1])
        target = data[FRAME_HEADER.size : target_end]
        while len(messages) < max_messages and data.startswith(target, at + FRAME_HEADER.size):
            kind, number, method_bytes = FRAME_HEADER.unpack_from(data, at)
            header_at = at + method_bytes + FRAME_OVERHEAD_BYTES
            header = _CONTENT_START.unpack_from(data, header_at)
            header_bytes, body_bytes = header[2], header[5]
            body_at = header_at + header_bytes + FRAME_OVERHEAD_BYTES
            end = body_at + FRAME_HEADER.size + body_bytes
            if not (
                (kind, header[0], header[3]) == (METHOD, HEADER, _BASIC)
                and number == header[1] == channel
                and len(target) < method_bytes <= max_frame_bytes
                and _CONTENT.size <= header_bytes <= max_frame_bytes
                and 0 < body_bytes <= max_frame_bytes
                and FRAME_HEADER.unpack_from(data, body_at) == (BODY, channel, body_bytes)
                and data[header_at - 1] == data[body_at - 1] == data[end] == FRAME_END[0]
            ):
                break
            method = view[at + FRAME_HEADER.size : header_at - 1].tobytes()
            properties = view[header_at + _CONTENT_START.size : body_at - 1].tobytes()
            head = data[at : end - body_bytes]
            step = end + 1 - at
            # Messages that differ only in the bytes of their bodies need no further parsing.
            for _ in range(max_messages - len(messages)):
                if not data.startswith(head, at) or data[end] != FRAME_END[0]:
                    break
                messages.append((method, properties, view[end - body_bytes : end].tobytes()))
                at += step
                end += step
    return Publishes(channel, messages, at) if messages else None


def peek_acks(data: bytearray, max_frames: int) -> list[tuple[int, int, int]]:
    """Return the fields of the well-formed `ACK_FRAME`s of channels at the start of `data`."""
    found = _ACK_FRAMES.match(data, 0, max_frames * ACK_FRAME.size)
    return [*ACK_FRAME.iter_unpack(found[0])] if found else []


def content_frames(channel: int, message: Message, max_frame_bytes: int) -> list[bytes]:
    """Return the parts of a message's header frame and body frames."""
    body, step = message.body, max_frame_bytes - FRAME_OVERHEAD_BYTES
    encoded, size = message.properties.encoded, len(body)
    header = _CONTENT_START.pack(HEADER, channel, _CONTENT.size + len(encoded), _BASIC, 0, size)
    parts = [header + encoded + FRAME_END]
    if 0 < size <= step:
        return [parts[0] + FRAME_HEADER.pack(BODY, channel, size), body, FRAME_END]
    for start in range(0, len(body), step):
        part = body[start : start + step]
        parts += FRAME_HEADER.pack(BODY, channel, len(part)), part, FRAME_END
    return parts
