"""Replaces the delivery times of an encoded batch."""

from array import array
from collections.abc import Sequence

from crc32c import crc32c

from magnetar.entry.header import Buffer, check_columns, parse_header
from magnetar.entry.layout import CRC_BYTES, Flag, column_bytes


def with_delivery_times(buffer: Buffer, times_ms: Sequence[int]) -> bytes:
    """Return a copy of a batch with new delivery times and an updated checksum.

    The batch must already have delivery times. `times_ms` must have one value per message. Raises
    InvalidFrame if the batch is malformed.
    """
    view = memoryview(buffer)
    start = check_columns(view, parse_header(view))[Flag.DELIVER_AT]
    column = column_bytes(array("q", times_ms))
    body = b"".join((view[CRC_BYTES:start], column, view[start + len(column) :]))
    return crc32c(body).to_bytes(CRC_BYTES, "little") + body
