"""A batch of delayed messages in memory, some of which are still pending."""

from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import islice
from operator import le
from typing import Final

from broker.topic.schedule.runs.due import Due
from magnetar.entry import Codec, EntryView, ScheduleMark, SchedulePlace, parse_header
from magnetar.runtime.network import Buffer

BATCH_OVERHEAD_BYTES: Final = 600
"""Estimated memory per batch, in addition to its bytes and columns."""
MESSAGE_OVERHEAD_BYTES: Final = 16

Waiting = tuple[ScheduleMark, Due]


def _resident_bytes(batch: Buffer) -> int:
    """Return the size of a batch plus the size of its decompressed payloads.

    The payloads are counted because they stay in memory from the first read until the batch is
    released. A flush reads every batch of a memtable, so all batches may be decompressed at once.
    """
    header = parse_header(batch)
    return len(batch) + (header.uncompressed_bytes if header.codec is not Codec.NONE else 0)


class PendingBatch:
    """An encoded batch of delayed messages, with a cursor over the messages in delivery order.

    A rescheduled message is put into a new batch by itself. That batch's `original_place` holds the
    message's id.
    """

    __slots__ = (
        "_order",
        "_snapshot",
        "_view",
        "_withdrawn",
        "at",
        "batch",
        "count",
        "dues_ms",
        "entry_id",
        "first_sequence",
        "ledger_id",
        "left",
        "original_place",
        "requested_ms",
        "size_bytes",
    )

    ready = True

    def __init__(
        self,
        batch: Buffer,
        dues_ms: array[int],
        first_sequence: int,
        original_place: SchedulePlace | None = None,
    ) -> None:
        self.batch = batch
        self.dues_ms = dues_ms
        self.first_sequence = first_sequence
        self.original_place = original_place
        self.count = self.left = len(dues_ms)
        self.at = 0
        """The cursor's position in the delivery order."""
        self.ledger_id = self.entry_id = -1
        self.requested_ms: Sequence[int] | None = None
        """The delivery times that the producer requested for the batch's messages, or None.

        They are set only if the schedule delayed some message by more than `LATE_MS`, as happens
        after the clock jumps backwards. They are cleared once the batch is stored.
        """
        self.size_bytes = (
            _resident_bytes(batch) + BATCH_OVERHEAD_BYTES + MESSAGE_OVERHEAD_BYTES * self.count
        )
        self._withdrawn = 0
        self._snapshot: tuple[int, int] | None = None
        self._view: EntryView | None = None
        self._order: array[int] | None = None
        if not all(map(le, dues_ms, islice(dues_ms, 1, None), strict=False)):
            self._order = array("I", sorted(range(self.count), key=dues_ms.__getitem__))

    @property
    def view(self) -> EntryView:
        """The decoded batch. It is cached so that the batch is not decoded again for each
        message.
        """
        if self._view is None:
            self._view = EntryView(self.batch, verify=False)
        return self._view

    @property
    def key(self) -> tuple[int, int]:
        """The position of the batch's record."""
        return self.ledger_id, self.entry_id

    @property
    def lowest(self) -> ScheduleMark:
        """The sort key (due time and sequence number) of the batch's earliest message."""
        return self.mark_of(self._order[0] if self._order is not None else 0)

    def index(self, at: int) -> int:
        """Return the batch index of the message at this position in the delivery order."""
        return self._order[at] if self._order is not None else at

    def mark_of(self, index: int) -> ScheduleMark:
        return ScheduleMark(self.dues_ms[index], self.first_sequence + index)

    def place_of(self, index: int) -> SchedulePlace:
        return self.original_place or SchedulePlace(self.ledger_id, self.entry_id, index)

    def is_withdrawn(self, index: int) -> bool:
        """Return whether the message at this index was cancelled or rescheduled."""
        return bool(self._withdrawn >> index & 1)

    def withdraw(self, index: int) -> None:
        """Mark the message at `index` as cancelled or rescheduled, so that this batch skips it."""
        self._withdrawn |= 1 << index
        self.left -= 1

    # --- the `PendingMessages` protocol

    @property
    def head(self) -> tuple[int, int] | None:
        """The sort key of the next pending message, or None at the end."""
        if not self.left:
            return None
        while self.at < self.count:
            index = self._order[self.at] if self._order is not None else self.at
            if not (self._withdrawn and self._withdrawn >> index & 1):
                return self.dues_ms[index], self.first_sequence + index
            self.at += 1
        return None

    def current(self) -> Due:
        index = self.index(self.at)
        return Due(self.view, index, self.place_of(index))

    def advance(self) -> None:
        self.at += 1
        self.left -= 1

    def skip_up_to(self, mark: ScheduleMark) -> None:
        """Advance past all messages whose (due time, sequence number) is at most `mark`.

        Recovery uses this to skip the messages that were already delivered.
        """
        while self.at < self.count and self.mark_of(self.index(self.at)) <= mark:
            if not self.is_withdrawn(self.index(self.at)):
                self.left -= 1
            self.at += 1

    # --- queries

    def take_snapshot(self) -> None:
        """Remember which messages are pending now, so that `snapshot` can return them later."""
        self._snapshot = (self.at, self._withdrawn)

    def snapshot(self) -> Iterator[Waiting]:
        """Return, in delivery order, the messages that were pending when `take_snapshot` was
        called.
        """
        assert self._snapshot is not None, "take_snapshot was not called"
        return self._from(*self._snapshot, ScheduleMark(-1, -1))

    def was_withdrawn(self, index: int) -> bool:
        """Return whether the message was cancelled or rescheduled before `take_snapshot` was
        called.
        """
        assert self._snapshot is not None, "take_snapshot was not called"
        return bool(self._snapshot[1] >> index & 1)

    def waiting(self, after: ScheduleMark) -> Iterator[Waiting]:
        """Return the pending messages with sort keys after `after`, in delivery order."""
        if self.left:
            yield from self._from(self.at, self._withdrawn, after)

    def _from(self, start: int, withdrawn: int, after: ScheduleMark) -> Iterator[Waiting]:
        start = bisect_right(
            range(self.count), after, lo=start, key=lambda at: self.mark_of(self.index(at))
        )
        if start == self.count:
            return
        view = self.view  # stays valid if the batch is released during iteration
        for at in range(start, self.count):
            index = self.index(at)
            if not withdrawn >> index & 1:
                yield self.mark_of(index), Due(view, index, self.place_of(index))

    def release(self) -> None:
        """Free the batch's bytes now, because the schedule's heap may keep this object alive."""
        self.left = 0
        self.batch = b""
        self._view = None
