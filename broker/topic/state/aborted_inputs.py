"""Remembers the messages that aborted transactions had acknowledged, until they are done (X8).

A client may have prefetched later messages, so a cumulative acknowledgement does not show that its
application has seen a redelivery. It covers an aborted message only in these cases:

- It names a message that was first sent after the abort, or one that was aborted together with it.
- It has the *abort epoch* of this or a later abort. A client that follows aborts drops its
  prefetched messages when it learns of a new epoch, and gets all messages again in order.
- The client has started again since then, so that it has no message from before the abort.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from broker.topic.state.cursor import CHUNK_ORDINALS, Cursor
from broker.topic.state.state_records import InputsAborted, StateRecord
from broker.topic.state.transaction_records import PendingEntry
from broker.topic.state.transaction_state import RANGES_PER_RECORD, Ranges

SPARE_ABORTS: Final = 16
"""Finished aborts are forgotten when the number of all has doubled and grown by this many."""


@dataclass(slots=True)
class _Abort:
    inputs: Ranges
    epoch: int
    sent_end: int
    """The ordinal from which all messages were first sent after this abort."""


class AbortedInputs:
    """The aborts of one subscription whose inputs are not acknowledged yet."""

    __slots__ = ("_aborts", "_cursor", "_limit", "_name")

    def __init__(self, name: str, cursor: Cursor) -> None:
        self._name = name
        self._cursor = cursor
        self._aborts: list[_Abort] = []
        self._limit = SPARE_ABORTS

    def __bool__(self) -> bool:
        return bool(self._aborts)

    def add(
        self, entries: Iterable[PendingEntry], floor: int, *, epoch: int, sent_end: int
    ) -> list[StateRecord]:
        """Add an abort of these messages and of all below `floor`. Return its records."""
        inputs = Ranges()
        if self._cursor.floor < floor:
            inputs.add(self._cursor.floor, floor)
        for one in sorted(entries, key=lambda one: one.first_ordinal):
            inputs.add_mask(one.first_ordinal, one.mask)
        abort = _Abort(inputs, epoch, sent_end)
        self._aborts.append(abort)
        records: list[StateRecord] = [*self._records(abort)]
        if len(self._aborts) > self._limit:
            self._forget_finished()
        return records

    def clear(self) -> list[StateRecord]:
        """Forget all aborts, and return the record that says so, if there were any."""
        if not self._aborts:
            return []
        self._aborts.clear()
        return [InputsAborted(self._name, ())]

    def overtaken_by(self, last: int, epoch: int) -> Ranges:
        """Return the inputs that an acknowledgement through the ordinal `last` must not cover.

        `epoch` is its abort epoch, or 0.
        """
        found = Ranges()
        self._forget_finished()
        for one in self._aborts:
            if epoch < one.epoch and last < one.sent_end and last not in one.inputs:
                for first, end in one.inputs.between(self._cursor.floor, last):
                    found.add(first, end)
        return found

    def first_epoch_of(self, inputs: Ranges) -> int:
        """Return the epoch of the first abort among the result of `overtaken_by`."""
        return min(one.epoch for one in self._aborts if one.inputs.first in inputs)

    def _forget_finished(self) -> None:
        """Keep only the inputs that are unacknowledged, each in its latest abort."""
        later = Ranges()
        cursor = self._cursor
        for one in reversed(self._aborts):
            inputs = one.inputs
            one.inputs = Ranges()
            for whole in inputs.between(cursor.floor):
                for first, end in [*later.outside(*whole)]:
                    count = end - first
                    if count > CHUNK_ORDINALS or cursor.mask(first, count).bit_count() < count:
                        one.inputs.add(first, end)
                later.add(*whole)
        self._aborts = [one for one in self._aborts if one.inputs]
        self._limit = 2 * len(self._aborts) + SPARE_ABORTS

    def restore(self, record: InputsAborted) -> None:
        if not record.ranges:
            self._aborts.clear()
            return
        self._aborts.append(_Abort(inputs := Ranges(), record.abort_epoch, 0))
        for first, end in record.ranges:
            inputs.add(first, end)

    def loaded(self, end_ordinal: int) -> None:
        """Assume that an earlier owner has delivered all messages."""
        self._forget_finished()
        for one in self._aborts:
            one.sent_end = end_ordinal

    def snapshot(self) -> list[StateRecord]:
        self._forget_finished()
        return [record for one in self._aborts for record in self._records(one)]

    def _records(self, abort: _Abort) -> Iterator[InputsAborted]:
        remaining = abort.inputs.between()
        while some := tuple(islice(remaining, RANGES_PER_RECORD)):
            yield InputsAborted(self._name, some, abort.epoch)
