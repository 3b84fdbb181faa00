"""Consecutive ADD records of one request, which the log stores as they arrived (R23)."""

from typing import TYPE_CHECKING, Final

from bookie.log_record import PENDING, LogItem, LogRecord
from bookie.record import RECORD_HEADER_BYTES, RecordHeader
from ledger.record_header import CHECKED_FIELDS
from magnetar.ids import EntryId
from magnetar.runtime.network import Buffer

if TYPE_CHECKING:
    from bookie.ledger_table import Ledger

type BatchedRecord = tuple["RecordBatch", "Ledger", EntryId, EntryId, EntryId, int, int]
"""A record's batch, ledger, first and last entry, LAC, offset in the batch, and body length.

Each add needs one, and a plain tuple is created five times as fast as an instance of a class.
"""

_RECORD_OVERHEAD_BYTES: Final = 400
_BATCH_OVERHEAD_BYTES: Final = 400
_MAX_SHARED_WASTE: Final = 256
"""A batch keeps its frame instead of a copy if the rest of it is this many times smaller."""


class RecordBatch(LogItem):
    """Records that are written, dropped and evicted together.

    It and its `records` refer to each other until `forget` is called.
    """

    __slots__ = ("data", "entry_bytes", "record_count", "records")
    data: Buffer

    def __init__(self, *, is_message: bool) -> None:
        self.stage = PENDING
        self.is_message = is_message
        self.waiters = []
        self.records: list[BatchedRecord] = []
        self.entry_bytes = 0

    def finish(self, encoded: memoryview, entry_count: int, table_bytes: int) -> None:
        """Take the bytes of `records`. The groups among them have tables of this total size."""
        size_bytes, frame = len(encoded), encoded.obj
        if type(frame) is bytes and (len(frame) - size_bytes) * _MAX_SHARED_WASTE <= size_bytes:
            self.data = encoded
        else:
            self.data = encoded.tobytes()
        self.size_bytes = size_bytes
        self.count = entry_count
        self.record_count = len(self.records)
        self.entry_bytes = size_bytes - self.record_count * RECORD_HEADER_BYTES - table_bytes

    @property
    def memory_bytes(self) -> int:
        """The memory that the batch uses once it is durable."""
        return self.size_bytes + _BATCH_OVERHEAD_BYTES + self.record_count * _RECORD_OVERHEAD_BYTES

    def forget(self) -> None:
        """Remove the records from the `recent` ones of their ledgers."""
        for _, ledger, first, last, _, _, _ in self.records:
            if ledger.recent.pop(first, None) and last > first:  # absent after a deletion
                ledger.group_starts.remove(first)
        self.records.clear()


def copy_record(record: BatchedRecord) -> LogRecord:
    """Return the record with a body of its own, for a read."""
    batch, _, _, _, _, offset, length = record
    header = RecordHeader._make(CHECKED_FIELDS.unpack_from(batch.data, offset))
    start = offset + RECORD_HEADER_BYTES
    return LogRecord.copy_of(header, bytes(batch.data[start : start + length]))
