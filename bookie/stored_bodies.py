"""Looks up the stored body of an entry that is added again, so that the two can be compared."""

import asyncio
from typing import NamedTuple

from bookie.log_files import LogFiles
from bookie.log_record import LogRecord, require_entry
from bookie.record import Location
from bookie.record_batch import BatchedRecord, copy_record
from magnetar.ids import EntryId, LedgerId


class _Verified(NamedTuple):
    source: BatchedRecord | Location
    record: LogRecord
    offsets: list[int]


class StoredBodies:
    """Reads and verifies a group once for consecutive adds, which recovery and repair send singly.

    The group is kept for one turn of the event loop, so that a later add finds later damage.
    """

    def __init__(self, files: LogFiles) -> None:
        self._files = files
        self._last: _Verified | None = None

    def get(
        self, source: BatchedRecord | Location, ledger_id: LedgerId, entry_id: EntryId
    ) -> bytes:
        """Return an entry's body from its record in memory or on disk. Raises CorruptRecord."""
        last = self._last
        _, record, offsets = last if last and last.source == source else self._verify(source)
        require_entry(record, ledger_id, entry_id)
        index = entry_id - record.entry_id
        return record.body[offsets[index] : offsets[index + 1]]

    def _verify(self, source: BatchedRecord | Location) -> _Verified:
        if isinstance(source, Location):
            record = LogRecord.copy_of(*self._files.read_now(source))
        else:
            record = copy_record(source)
        if record.count == 1:
            return _Verified(source, record, [0, len(record.body)])
        self._last = _Verified(source, record, record.group_offsets())
        asyncio.get_running_loop().call_soon(self._forget)
        return self._last

    def _forget(self) -> None:
        self._last = None
