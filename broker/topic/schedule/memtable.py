"""The part of a schedule that is not flushed to a sorted run yet: batches and tombstones."""

import heapq
from collections.abc import Iterator
from typing import Final

from broker.topic.schedule.pending_batch import PendingBatch, Waiting
from broker.topic.schedule.runs.keys import KeyEntry
from magnetar.entry import ScheduleMark, SchedulePlace

TOMBSTONE_BYTES: Final = 300
"""Estimated memory per tombstone."""
KEY_BYTES: Final = 400
"""Estimated memory per schedule key."""


class Memtable:
    """The pending batches and tombstones that are not flushed to a sorted run yet.

    `batches` is keyed by the position of each batch's schedule record, oldest first. `moved` has
    the batches of rescheduled messages, keyed by message id.
    """

    def __init__(self) -> None:
        self.batches: dict[tuple[int, int], PendingBatch] = {}
        self.moved: dict[SchedulePlace, PendingBatch] = {}
        self.tombstones: dict[ScheduleMark, tuple[int, int]] = {}
        """The sort keys of flushed messages that were later cancelled or rescheduled.

        Each key maps to the position of the schedule record that made the change.
        """
        self.keys: dict[bytes, KeyEntry] = {}
        """The newest message of each schedule key, by digest.

        An entry outlasts its message, because it hides the key's older entries in the sorted runs.
        """
        self._first_key: tuple[int, int] | None = None
        self.size_bytes = 0

    @property
    def is_empty(self) -> bool:
        return not (self.batches or self.tombstones or self.keys)

    @property
    def oldest(self) -> tuple[int, int] | None:
        """The position of the oldest record that this memtable depends on, or None."""
        firsts = [next(iter(self.batches), None), next(iter(self.tombstones.values()), None)]
        firsts.append(self._first_key)
        return min((first for first in firsts if first is not None), default=None)

    def insert(self, batch: PendingBatch) -> None:
        self.batches[batch.key] = batch
        self.size_bytes += batch.size_bytes
        if batch.original_place is not None:
            self.moved[batch.original_place] = batch

    def add_key(self, entry: KeyEntry, record: tuple[int, int]) -> None:
        if entry.digest not in self.keys:
            self.size_bytes += KEY_BYTES
        self.keys[entry.digest] = entry
        self._first_key = self._first_key or record

    def drop(self, batch: PendingBatch) -> bool:
        """Remove a batch. Return False if it is not in this memtable."""
        if self.batches.pop(batch.key, None) is None:
            return False
        self.size_bytes -= batch.size_bytes
        if batch.original_place is not None and self.moved.get(batch.original_place) is batch:
            del self.moved[batch.original_place]
        return True

    def find(self, place: SchedulePlace) -> tuple[PendingBatch, int] | None:
        """Return a message's original batch and its index in that batch, or None if not found."""
        batch = self.batches.get((place.ledger_id, place.entry_id))
        if (
            batch is None
            or batch.original_place is not None
            or not 0 <= place.batch_index < batch.count
        ):
            return None
        return batch, place.batch_index

    def add_tombstone(self, mark: ScheduleMark, record: tuple[int, int]) -> bool:
        """Add a tombstone. Return False if it already exists."""
        if mark in self.tombstones:
            return False
        self.tombstones[mark] = record
        self.size_bytes += TOMBSTONE_BYTES
        return True

    def drop_tombstone(self, mark: ScheduleMark) -> None:
        """Drop the tombstone with this sort key, if there is one."""
        if self.tombstones.pop(mark, None) is not None:
            self.size_bytes -= TOMBSTONE_BYTES

    def drop_tombstones(self, taken_up_to: ScheduleMark) -> None:
        """Drop all tombstones up to and including this sort key."""
        for mark in [mark for mark in self.tombstones if mark <= taken_up_to]:
            self.drop_tombstone(mark)

    def take_snapshot(self) -> None:
        """Remember which messages are pending now, so that `snapshot` can return them later."""
        for batch in self.batches.values():
            batch.take_snapshot()

    def snapshot(self) -> Iterator[Waiting]:
        """Return, in delivery order, the messages that were pending when `take_snapshot` was
        called.
        """
        streams = [batch.snapshot() for batch in self.batches.values()]
        return heapq.merge(*streams, key=lambda waiting: waiting[0])

    def waiting(self, after: ScheduleMark) -> Iterator[Waiting]:
        """Return the pending messages with sort keys after `after`, in delivery order."""
        streams = [batch.waiting(after) for batch in self.batches.values()]
        return heapq.merge(*streams, key=lambda waiting: waiting[0])
