"""Splits a byte stream into commands, and encodes commands. Numbers are big-endian.

u32 size of the rest, u32 size of the command, Command, a batch for Send and Deliver
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message import DecodeError

from broker.protocols.pulsar.commands_pb2 import Command, Send
from magnetar.errors import InvalidFrame

MAX_LOGIN_FRAME_BYTES: Final = 64 << 10
MAX_COMMAND_BYTES: Final = 1 << 20
"""This also bounds the number of message ids in a command."""

_SIZES: Final = struct.Struct(">II")
_FIELDS: Final = {field.name: field.number for field in Command.DESCRIPTOR.fields}
_NAMES: Final = {number: name for name, number in _FIELDS.items() if name != "type"}


class FrameReader:
    """Collects the received bytes of one connection. It holds at most one incomplete frame."""

    def __init__(self) -> None:
        self.max_frame_bytes = MAX_LOGIN_FRAME_BYTES
        self._parts: list[bytes] = []
        self._missing_bytes = 0

    def feed(self, data: bytes) -> Iterator[tuple[str, Any, memoryview]]:
        """Yield the name, body and batch of each complete command. Raises InvalidFrame."""
        self._parts.append(data)
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return
        data, at = b"".join(self._parts), 0
        view, needed = memoryview(data), _SIZES.size
        while len(data) - at >= _SIZES.size:
            size, command_bytes = _SIZES.unpack_from(data, at)
            if size > self.max_frame_bytes or command_bytes > min(size - 4, MAX_COMMAND_BYTES):
                raise InvalidFrame(
                    f"invalid frame of {size:,} bytes with a command of {command_bytes:,}: the"
                    f" limits are {self.max_frame_bytes:,} and {MAX_COMMAND_BYTES:,}"
                )
            middle, end = at + _SIZES.size + command_bytes, at + 4 + size
            if end > len(data):
                needed = end - at
                break
            yield *_parse(data[at + _SIZES.size : middle]), view[middle:end]
            at = end
        self._parts = [data[at:]] if at < len(data) else []
        self._missing_bytes = needed - (len(data) - at)


def _parse(encoded: bytes) -> tuple[str, Any]:
    try:
        command = Command.FromString(encoded)
    except DecodeError as error:
        raise InvalidFrame(f"invalid command: {error}") from error
    if (name := _NAMES.get(command.type)) is None:
        raise InvalidFrame(f"unsupported command of type {command.type}")
    return name, getattr(command, name)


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


def encode_receipt(request: Send, ledger_id: int, entry_id: int) -> bytes:
    """Encode the command `send_receipt`, faster than `encode`."""
    command = Command()
    command.type, receipt = _FIELDS["send_receipt"], command.send_receipt
    receipt.producer_id = request.producer_id
    receipt.sequence_id = request.sequence_id
    receipt.highest_sequence_id = request.highest_sequence_id
    message_id = receipt.message_id
    message_id.ledger_id, message_id.entry_id = ledger_id, entry_id
    encoded = command.SerializeToString()
    return _SIZES.pack(4 + len(encoded), len(encoded)) + encoded
