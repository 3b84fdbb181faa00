"""Adds a checksum to the small JSON files of a bookie, as a field that older releases ignore."""

from __future__ import annotations

from typing import Final

from crc32c import crc32c

from magnetar.errors import InvalidFrame

_FIELD: Final = b',"crc32c":'


def with_checksum(record: bytes) -> bytes:
    """`record` is a JSON object with at least one field."""
    return b"%s%s%d}" % (record[:-1], _FIELD, crc32c(record))


def verified(content: bytes) -> bytes:
    """The record in a file; older releases wrote no checksum. Raises InvalidFrame."""
    head, found, _ = content.rpartition(_FIELD)
    if not found:
        return content
    if with_checksum(record := head + b"}") != content.rstrip():
        raise InvalidFrame("its checksum is wrong")
    return record
