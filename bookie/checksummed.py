"""Adds a checksum to the small JSON files of a bookie, as a field that older releases ignore."""

from typing import Final

from crc32c import crc32c

from magnetar.errors import InvalidFrame

_FIELD: Final = b',"crc32c":'


def with_checksum(record: bytes) -> bytes:
    """Add a checksum field to `record`, a JSON object with at least one field."""
    return b"%s%s%d}" % (record[:-1], _FIELD, crc32c(record))


def verified(content: bytes) -> bytes:
    """Verify the checksum in a JSON file's content, and return the JSON without that field.

    Files from older releases have no checksum and are returned unchanged. Raises InvalidFrame if
    the checksum is wrong.
    """
    head, found, _ = content.rpartition(_FIELD)
    if not found:
        return content
    if with_checksum(record := head + b"}") != content.rstrip():
        raise InvalidFrame("checksum mismatch")
    return record
