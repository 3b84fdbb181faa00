"""Finds holes, which are ranges of lost entries in a topic's log.

An entry is lost if every copy is damaged or its ledger's record is gone. Lost entries are never
skipped automatically. A reader reports the loss and stops before it, and continues only after an
operator has skipped the lost messages.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from broker.log.memory_log import AnyLog
from broker.log.stored_entry import StoredEntry, parse_stored
from ledger.position import Position
from magnetar.errors import EntryDamaged, EntryNotFound, LedgerNotFound, MagnetarError
from magnetar.ids import EntryId
from metadata.topics import LedgerInfo

LOST: Final = (EntryDamaged, EntryNotFound, LedgerNotFound)
"""The read errors that mean that an entry is lost, and not merely unavailable."""
TRIED_ONE_BY_ONE: Final = 64
"""The number of lost entries that are tried one by one in the search for a readable entry.

After that many, the search doubles its step each time. Lost entries are usually contiguous, so this
rarely skips a readable one.
"""


@dataclass(frozen=True, slots=True)
class Hole:
    """A range of lost entries. `following` is the next readable entry, if there is one yet."""

    first: Position
    following: StoredEntry | None
    entries: int
    reason: str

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
    lost, step = start - 1, 1
    while lost + step < end:
        at = lost + step
        entry = await _entry(log, info, at)
        if entry is None:
            lost = at
            if lost - start >= TRIED_ONE_BY_ONE:
                step = min(step * 2, max(end - 1 - lost, 1))
            continue
        while at - lost > 1:
            middle = (lost + at) // 2
            before = await _entry(log, info, middle)
            if before is None:
                lost = middle
            else:
                at, entry = middle, before
        return entry
    return None


async def _entry(log: AnyLog, info: LedgerInfo, entry_id: int) -> StoredEntry | None:
    position = Position(info.ledger_id, EntryId(entry_id))
    try:
        found = await log.read(position, 1, 1)
    except LOST:
        return None
    if not found or found[0].position != position:
        return None
    return parse_stored(position, found[0].body)
