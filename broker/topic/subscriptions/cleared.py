"""The delayed messages that were cleared from one subscription's backlog.

docs/adr/delayed_messages.md gives the reasons.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from broker.topic.state.cursor import OrdinalBitmap
from broker.topic.state.state_records import Acknowledged, DelayedCleared, StateRecord
from magnetar.entry import SchedulePlace

CHUNKS_PER_RECORD: Final = 256


class Cleared:
    """Recognizes the cleared messages by their ids, and counts those that still wait."""

    def __init__(self, record: DelayedCleared) -> None:
        self.record = record
        self._written = record
        self._dropped = OrdinalBitmap()
        """The messages that were dropped since the last checkpoint."""

    def take(self, places: Sequence[SchedulePlace | None]) -> int:
        """Count messages that have left the schedule, and return a bitmap of the cleared ones."""
        through = self.record.through
        mask = sum(
            1 << index for index, place in enumerate(places) if place and place[:2] <= through
        )
        if mask:
            waiting = max(self.record.waiting - mask.bit_count(), 0)
            self.record = replace(self.record, waiting=waiting)
        return mask

    def fired(self, first_ordinal: int, places: Sequence[SchedulePlace | None]) -> int:
        """Do `take` for an entry of the log. The caller acknowledges the result."""
        if mask := self.take(places):
            self._dropped.add_mask(first_ordinal, mask)
            end = max(self.record.counted_ordinal, first_ordinal + len(places))
            self.record = replace(self.record, counted_ordinal=end)
        return mask

    def cancelled(self, position: tuple[int, int], places: Sequence[SchedulePlace]) -> None:
        """Do `take` for a record of the schedule, unless it is counted already."""
        if position > self.record.counted_record and self.take(places):
            self.record = replace(self.record, counted_record=position)

    def changes(self, floor: int) -> list[StateRecord]:
        """Return the records after which recovery no longer needs the entries so far."""
        if self.record is self._written:
            return []
        chunks = tuple(self._dropped.above(floor))
        self._dropped = OrdinalBitmap()
        self._written = self.record
        acknowledged = (
            Acknowledged(self.record.name, floor, chunks[start : start + CHUNKS_PER_RECORD])
            for start in range(0, max(len(chunks), 1), CHUNKS_PER_RECORD)
        )
        return [*acknowledged, self.record]
