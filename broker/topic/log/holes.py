"""Finds holes, which are ranges of lost entries in a topic's log.

An entry is lost if every copy is damaged or its ledger's record is gone. Lost entries are never
skipped automatically. A reader reports the loss and stops before it, and continues only after an
operator has skipped the lost messages.
"""

import asyncio
from dataclasses import dataclass
from typing import Final, override

from broker.topic.log.memory_log import AnyLog
from broker.topic.log.stored_entry import StoredEntry, parse_stored
from ledger.position import Position
from ledger.reader import LOST as LOST
from magnetar.errors import EntryDamaged, EntryNotFound, LedgerNotFound, MagnetarError
from magnetar.ids import EntryId
from metadata.topics import LedgerInfo

MAX_CONCURRENT_READS: Final = 64


@dataclass(frozen=True, slots=True)
class Hole:
    """A range of lost entries. `following` is the next readable entry, if there is one yet."""

    first: Position
    following: StoredEntry | None
    entries: int
    reason: str

    def contains(self, position: Position) -> bool:
        """Return whether the entry is known to be lost. The end of the log must be tried again."""
        return self.following is not None and self.first <= position < self.following.position

    @override
    def __str__(self) -> str:
        return (
            f"{self.entries} entries are lost, starting at entry {self.first.entry_id} of ledger"
            f" {self.first.ledger_id}: {self.reason}"
        )


async def hole_at(log: AnyLog, first: Position, error: MagnetarError) -> Hole:
    """Find the extent of the hole at `first`, where reading raised `error`.

    Transient read errors propagate.
    """
    ledgers = [info for info in log.record.ledgers if info.ledger_id >= first.ledger_id]
    at, entries = first.entry_id, 0
    for info in ledgers:
        size = log.entries_of(info)
        gone = isinstance(error, LedgerNotFound) and info.ledger_id == first.ledger_id
        found = None if gone else await _first_readable(log, info, at, size)
        if found is not None:
            return Hole(first, found, entries + found.entry_id - at, str(error))
        entries += max(size - at, 0)
        at = EntryId(0)
    return Hole(first, None, entries, str(error))


async def _first_readable(
    log: AnyLog, info: LedgerInfo, start: int, end: int
) -> StoredEntry | None:
    """Try every entry, because a skipped hole must not contain a readable one."""
    count = 1
    while start < end:
        entry_ids = range(start, min(start + count, end))
        reads = (_entry(log, info, entry_id) for entry_id in entry_ids)
        for found in await asyncio.gather(*reads, return_exceptions=True):
            if isinstance(found, LedgerNotFound):
                return None
            if isinstance(found, BaseException):
                raise found
            if found is not None:
                return found
        start, count = entry_ids.stop, min(count * 2, MAX_CONCURRENT_READS)
    return None


async def _entry(log: AnyLog, info: LedgerInfo, entry_id: int) -> StoredEntry | None:
    position = Position(info.ledger_id, EntryId(entry_id))
    try:
        found = await log.read(position, 1, 1)
    except EntryDamaged, EntryNotFound:
        return None
    if not found or found[0].position != position:
        return None
    return parse_stored(position, found[0].body)
