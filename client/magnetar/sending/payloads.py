"""Converts what an application sends to payloads."""

from collections.abc import Sequence
from typing import Any, Final, cast, override

from magnetar.errors import InvalidArgument
from magnetar.schema import Schema, encoded


class _Tombstone(bytes):
    __slots__ = ()

    @override
    def __repr__(self) -> str:
        return "magnetar.TOMBSTONE"


TOMBSTONE: Final[Any] = _Tombstone()
"""The content of a message without a value, which deletes its key from a compacted topic."""


def payload_of(content: object, schema: Schema | None) -> bytes:
    """Encode a value, which must be bytes-like if there is no schema. Raises InvalidArgument."""
    if content is TOMBSTONE:
        return cast("bytes", content)
    if schema is not None:
        return encoded(schema, content)
    if isinstance(content, bytes | bytearray | memoryview):
        return bytes(content)
    raise InvalidArgument(
        f"a message must be bytes, not {type(content).__name__}; encode it first, or create the"
        " producer with a schema"
    )


def payloads_of(contents: Sequence[object], schema: Schema | None) -> Sequence[bytes]:
    """Encode all values before any is sent. Raises InvalidArgument."""
    if schema is None and set(map(type, contents)) <= {bytes}:
        return cast("Sequence[bytes]", contents)
    if isinstance(contents, str | dict):
        raise InvalidArgument(
            f"send_many takes a list of messages, not a {type(contents).__name__}; use send"
        )
    if any(content is TOMBSTONE for content in contents):
        raise InvalidArgument("send_many cannot send TOMBSTONE; use send")
    return [payload_of(content, schema) for content in contents]
