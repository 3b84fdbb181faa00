"""Reads and replaces the id of the transaction that a batch is part of."""

from crc32c import crc32c

from magnetar.entry.header import Buffer, EntryHeader, parse_header
from magnetar.entry.layout import (
    CRC_BYTES,
    EXTENDED_VERSION,
    FORMAT_VERSION,
    HEADER,
    TRANSACTION_BYTES,
    VERSION_AT,
    Flag,
)


def transaction_of(batch: Buffer, header: EntryHeader) -> int:
    """Return the id of the batch's transaction, or 0 if it has none."""
    if not header.flags & Flag.TRANSACTION:
        return 0
    end = header.columns_start
    return int.from_bytes(batch[end - TRANSACTION_BYTES : end], "little")


def with_transaction(batch: Buffer, transaction_id: int) -> bytes:
    """Return a copy of a batch that is part of this transaction, or of none for 0.

    Raises InvalidFrame if the header is malformed.
    """
    view, header = memoryview(batch), parse_header(batch)
    flags = header.flags | Flag.TRANSACTION if transaction_id else header.flags & ~Flag.TRANSACTION
    start = bytearray(view[: HEADER.size + len(header.producer_name.encode())])
    start[VERSION_AT] = FORMAT_VERSION
    if flags > 0xFFFF:
        start[VERSION_AT] = EXTENDED_VERSION
        start += (flags >> 16).to_bytes(2, "little")
    if transaction_id:
        start += transaction_id.to_bytes(TRANSACTION_BYTES, "little")
    rest = view[header.columns_start :]
    start[:CRC_BYTES] = crc32c(rest, crc32c(start[CRC_BYTES:])).to_bytes(CRC_BYTES, "little")
    return b"".join((start, rest))
