"""The part of a schedule that is not in a run yet: pending batches and tombstones."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Final

from broker.schedule.pending_batch import PendingBatch, Waiting
from magnetar.entry import ScheduleMark, SchedulePlace

TOMBSTONE_BYTES: Final = 300
"""Estimated memory per tombstone."""


class Memtable:
    """`batches` is keyed by record position, oldest first; `moved` by the message's original
    place."""

    def __init__(self) -> None:
        self.batches: dict[tuple[int, int], PendingBatch] = {}
        self.moved: dict[SchedulePlace, PendingBatch] = {}
        self.tombstones: dict[ScheduleMark, tuple[int, int]] = {}
        """Marks of cancelled or moved messages in runs, each with the record of that change."""
        self.size_bytes = 0

    @property
    def is_empty(self) -> bool:
        return not (self.batches or self.tombstones)

    @property
    def oldest(self) -> tuple[int, int] | None:
        """The oldest record that is still needed, if any."""
        firsts = [next(iter(self.batches), None), next(iter(self.tombstones.values()), None)]
        return min((first for first in firsts if first is not None), default=None)

    def insert(self, batch: PendingBatch) -> None:
        self.batches[batch.key] = batch
        self.size_bytes += batch.size_bytes
        if batch.named is not None:
            self.moved[batch.named] = batch

    def drop(self, batch: PendingBatch) -> bool:
        """Remove a batch; returns False if it is not in this memtable."""
        if self.batches.pop(batch.key, None) is None:
            return False
        self.size_bytes -= batch.size_bytes
        if batch.named is not None and self.moved.get(batch.named) is batch:
            del self.moved[batch.named]
        return True

    def find(self, place: SchedulePlace) -> tuple[PendingBatch, int] | None:
        """The message's original batch, and its index in it."""
        batch = self.batches.get((place.ledger_id, place.entry_id))
        if batch is None or batch.named is not None or not 0 <= place.batch_index < batch.count:
            return None
        return batch, place.batch_index

    def bury(self, mark: ScheduleMark, record: tuple[int, int]) -> bool:
        """Add a tombstone; returns False if it already exists."""
        if mark in self.tombstones:
            return False
        self.tombstones[mark] = record
        self.size_bytes += TOMBSTONE_BYTES
        return True

    def pass_tombstone(self, mark: ScheduleMark) -> None:
        """Drop a tombstone that firing has passed."""
        if self.tombstones.pop(mark, None) is not None:
            self.size_bytes -= TOMBSTONE_BYTES

    def pass_tombstones(self, handed: ScheduleMark) -> None:
        """Drop all tombstones up to this mark."""
        for mark in [mark for mark in self.tombstones if mark <= handed]:
            self.pass_tombstone(mark)

    def keep(self) -> None:
        """Take a snapshot of the pending messages for `kept`."""
        for batch in self.batches.values():
            batch.keep()

    def kept(self) -> Iterator[Waiting]:
        """The messages that were pending when `keep` was called, in firing order."""
        streams = [batch.kept() for batch in self.batches.values()]
        return heapq.merge(*streams, key=lambda waiting: waiting[0])

    def waiting(self, after: ScheduleMark) -> Iterator[Waiting]:
        """The pending messages after this mark, in firing order."""
        streams = [batch.waiting(after) for batch in self.batches.values()]
        return heapq.merge(*streams, key=lambda waiting: waiting[0])
