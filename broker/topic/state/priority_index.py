"""Records which entries of a log have messages of each priority above 0.

It costs one bit per entry and priority in use. Like the deduplication state, changes are written
with each checkpoint, and the rest is found by a replay of the log.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from broker.api.requests import EntryKey
from broker.topic.state.record_fields import FieldReader, Writer
from broker.topic.state.record_format import RecordFormat
from magnetar.entry import EntryHeader, EntryView, Flag
from magnetar.runtime.network import Buffer

KIND: Final = 96
BYTES_PER_RECORD: Final = 64 << 10
_NOT_ZERO: Final = re.compile(rb"[^\0]")


@dataclass(frozen=True, slots=True)
class PrioritiesMarked:
    """A record of a part of one bitmap. Its first bit is for the entry `8 * first_byte`."""

    priority: int
    ledger_id: int
    first_byte: int
    bits: bytes


def _write(record: PrioritiesMarked) -> Writer:
    return Writer(KIND).values(record.priority, record.ledger_id, record.first_byte, record.bits)


def _read(data: FieldReader) -> PrioritiesMarked:
    return PrioritiesMarked(data.number(), data.number(), data.number(), data.blob())


FORMAT: Final = RecordFormat(PrioritiesMarked, _write, {KIND: _read})


class PriorityIndex:
    """Which entries have messages of each priority above 0."""

    __slots__ = ("_bitmaps", "_changed", "last", "priorities")

    def __init__(self) -> None:
        self._bitmaps: dict[int, dict[int, bytearray]] = {}
        """For each priority, a bitmap of entry ids by ledger, oldest first."""
        self._changed: dict[tuple[int, int], int] = {}
        """The first byte that has changed since the last checkpoint, by priority and ledger."""
        self.priorities: list[int] = []
        """The priorities in use, highest first."""
        self.last: dict[int, EntryKey] = {}
        """The newest entry of each priority."""

    def stored(self, ledger_id: int, entry_id: int, batch: Buffer, header: EntryHeader) -> None:
        """Index an entry that was stored or replayed."""
        if header.flags & Flag.PRIORITIES:
            for priority in {*EntryView(batch, verify=False).numbers(Flag.PRIORITIES)} - {0}:
                self.apply(PrioritiesMarked(priority, ledger_id, entry_id >> 3, _bit(entry_id)))
                self._changed.setdefault((priority, ledger_id), entry_id >> 3)

    def apply(self, record: PrioritiesMarked) -> None:
        priority, start, bits = record.priority, record.first_byte, record.bits
        if priority not in self._bitmaps:
            self._bitmaps[priority] = {}
            self.priorities = sorted(self._bitmaps, reverse=True)
        bitmap = self._bitmaps[priority].setdefault(record.ledger_id, bytearray())
        bitmap += bytes(max(start + len(bits) - len(bitmap), 0))
        earlier = bitmap[start]  # only the first byte of a record can have been written before
        bitmap[start : start + len(bits)] = bits
        bitmap[start] |= earlier
        self.last[priority] = record.ledger_id, 8 * len(bitmap) - 9 + bitmap[-1].bit_length()

    def has(self, priority: int, key: EntryKey) -> bool:
        """Return whether an entry has a message of this priority."""
        bitmap, at = self._bitmaps.get(priority, {}).get(key[0], b""), key[1] >> 3
        return at < len(bitmap) and bool(bitmap[at] >> (key[1] & 7) & 1)

    def at(self, key: EntryKey) -> list[int]:
        """Return the priorities above 0 that an entry has."""
        return [priority for priority in self.priorities if self.has(priority, key)]

    def next_after(self, priority: int, after: EntryKey) -> EntryKey | None:
        """Return the next entry that has a message of this priority, or None."""
        bitmaps, (ledger_id, entry_id) = self._bitmaps[priority], after
        if (found := _next_bit(bitmaps.get(ledger_id, b""), entry_id + 1)) is not None:
            return ledger_id, found
        for later, bitmap in bitmaps.items():
            if later > ledger_id and (found := _next_bit(bitmap, 0)) is not None:
                return later, found
        return None

    def forget_except(self, ledger_ids: Collection[int]) -> None:
        """Forget the ledgers that were deleted."""
        for priority, bitmaps in [*self._bitmaps.items()]:
            for ledger_id in [one for one in bitmaps if one not in ledger_ids]:
                del bitmaps[ledger_id]
                self._changed.pop((priority, ledger_id), None)
            if not bitmaps:
                del self._bitmaps[priority], self.last[priority]
        self.priorities = sorted(self._bitmaps, reverse=True)

    def changes(self) -> list[PrioritiesMarked]:
        """Return the records of what has changed since the last call."""
        changed, self._changed = self._changed, {}
        return [one for key, start in changed.items() for one in self._records(*key, start)]

    def snapshot(self) -> Iterator[PrioritiesMarked]:
        for priority, bitmaps in self._bitmaps.items():
            for ledger_id in bitmaps:
                yield from self._records(priority, ledger_id, 0)

    def _records(self, priority: int, ledger_id: int, start: int) -> Iterator[PrioritiesMarked]:
        bitmap = self._bitmaps[priority][ledger_id]
        for at in range(start, len(bitmap), BYTES_PER_RECORD):
            yield PrioritiesMarked(
                priority, ledger_id, at, bytes(bitmap[at : at + BYTES_PER_RECORD])
            )


def _bit(entry_id: int) -> bytes:
    return bytes([1 << (entry_id & 7)])


def _next_bit(bitmap: bytes | bytearray, start: int) -> int | None:
    at = start >> 3
    if at < len(bitmap) and (bits := bitmap[at] >> (start & 7)):
        return start + (bits & -bits).bit_length() - 1
    found = _NOT_ZERO.search(bitmap, at + 1)
    return None if found is None else _next_bit(bitmap, 8 * found.start())
