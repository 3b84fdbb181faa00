"""Splits a byte stream into commands, and encodes commands. Numbers are big-endian.

u32 size of the rest, u32 size of the command, Command, a batch for Send and Deliver
"""

import re
import struct
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from google.protobuf.message import DecodeError

from broker.protocols.pulsar.commands_pb2 import Command, Send
from magnetar.errors import InvalidFrame
from magnetar.varint import varint

MAX_LOGIN_FRAME_BYTES: Final = 64 << 10
MAX_COMMAND_BYTES: Final = 1 << 20
"""This also bounds the number of message ids in a command."""

_SIZES: Final = struct.Struct(">II")
_SIZES_BYTES: Final = _SIZES.size
_parse_command: Final = Command.FromString
_FIELDS: Final = {field.name: field.number for field in Command.DESCRIPTOR.fields}
_NAMES: Final = {number: name for name, number in _FIELDS.items() if name != "type"}

SendIds = tuple[bytes, bytes, bytes, bytes]
"""The body of a `send`: the varints of its producer id, sequence id and highest sequence id, and
the encoded `Send` if it may have other fields.

A receipt repeats these varints, so decoding and encoding them would be wasted.
"""
_NUMBER: Final = rb"[\x00-\x7f]|[\x80-\xff]{1,8}[\x01-\x7f]"
"""The shortest varint of a number below 2 ** 63."""
_match_send: Final = re.compile(
    rb"\x08\x06\x32[\x00-\x7f]\x08(%b)\x10(%b)(?:\x18(?:%b))?(?:\x30(%b))?(?:\x38[\x00\x01])?()"
    % ((_NUMBER,) * 4)
).fullmatch
"""Matches a `send` as clients encode it outside transactions. Fields 3 and 7 are unused."""
_SEND_HEAD_BYTES: Final = 4
"""The type of a command, and the tag and the size of its body."""
_RECEIPT_HEADS: Final = [
    _SIZES.pack(size + 8, size + 4) + b"\x08\x07\x3a%c" % size for size in range(0x80)
]
"""What precedes the body of a `send_receipt`, by the body's size."""
_RECEIPT: Final = b"\x08%b\x10%b\x1a%c\x08%b\x10%b\x20%b"
ledger_varint: Final = lru_cache(4_096)(varint)


class FrameReader:
    """Collects the received bytes of one connection. It holds at most one incomplete frame."""

    def __init__(self) -> None:
        self.max_frame_bytes = MAX_LOGIN_FRAME_BYTES
        self._parts: list[bytes] = []
        self._missing_bytes = 0

    def feed(self, data: bytes) -> Iterator[tuple[str, Any, memoryview]]:
        """Yield the name, body and batch of each complete command. Raises InvalidFrame.

        The body is a protobuf message, or `SendIds`.
        """
        self._parts.append(data)
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return
        data = b"".join(self._parts)
        view = memoryview(data)
        total = len(data)
        at = 0
        needed = _SIZES_BYTES
        while (start := at + _SIZES_BYTES) <= total:
            size, command_bytes = _SIZES.unpack_from(data, at)
            middle = start + command_bytes
            end = at + 4 + size
            if size > self.max_frame_bytes or middle > end or command_bytes > MAX_COMMAND_BYTES:
                raise InvalidFrame(
                    f"invalid frame of {size:,} bytes with a command of {command_bytes:,}: the"
                    f" limits are {self.max_frame_bytes:,} and {MAX_COMMAND_BYTES:,}"
                )
            if end > total:
                needed = end - at
                break
            send = _match_send(data, start, middle) if middle < end else None
            if send and data[start + 3] == command_bytes - _SEND_HEAD_BYTES:
                yield "send", send.groups(b"\0"), view[middle:end]
            else:
                name, body = _decode(data[start:middle])
                yield name, body, view[middle:end]
            at = end
        self._parts = [data[at:]] if at < total else []
        self._missing_bytes = needed - (total - at)


def _decode(encoded: bytes) -> tuple[str, Any]:
    try:
        command = _parse_command(encoded)
    except DecodeError as error:
        raise InvalidFrame(f"invalid command: {error}") from error
    if (name := _NAMES.get(command.type)) is None:
        raise InvalidFrame(f"unsupported command of type {command.type}")
    body = getattr(command, name)
    if name == "send":
        body.DiscardUnknownFields()  # it is kept until its receipt
        ids = body.producer_id, body.sequence_id, body.highest_sequence_id
        body = *map(varint, ids), body.SerializeToString()
    return name, body


def decode_send(ids: SendIds) -> Send:
    """Return all fields of a `send`."""
    return Send.FromString(b"\x08%b\x10%b\x30%b%b" % ids)


def text(value: str | bytes) -> str:
    """Return a text field. Protobuf gives bytes for one that is not UTF-8, which is refused."""
    if isinstance(value, bytes):
        raise InvalidFrame(f"invalid text {value[:100]!r}: it must be UTF-8")
    return value


def encode(name: str, batch_bytes: int = 0, **fields: Any) -> bytes:
    """Encode a command, given its field in `Command`. The caller appends any batch."""
    body: dict[str, Any] = {name: fields}
    command = Command(type=_FIELDS[name], **body).SerializeToString()
    return _SIZES.pack(4 + len(command) + batch_bytes, len(command)) + command


def encode_receipt(send: SendIds, ledger_id: int, entry_id: int) -> bytes:
    """Encode the `send_receipt` for a `send` as `encode` would, but several times as fast."""
    producer, sequence, highest, _ = send
    ledger = ledger_varint(ledger_id)
    entry = varint(entry_id)
    body = _RECEIPT % (producer, sequence, len(ledger) + len(entry) + 2, ledger, entry, highest)
    return _RECEIPT_HEADS[len(body)] + body
