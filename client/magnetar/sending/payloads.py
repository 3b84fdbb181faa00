"""Converts what an application sends to payloads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from magnetar.errors import InvalidArgument
from magnetar.schema import Schema, encoded


def payload_of(content: object, schema: Schema | None) -> bytes:
    """Encode a value, which must be bytes-like if there is no schema. Raises InvalidArgument."""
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
    return [payload_of(content, schema) for content in contents]
