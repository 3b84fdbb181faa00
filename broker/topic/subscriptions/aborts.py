"""Keeps later messages and acknowledgements from overtaking the inputs of an abort (X8).

A client may have prefetched later messages, so a cumulative acknowledgement does not show that its
application has seen a redelivery. It covers an aborted message only in these cases:

- It names a message that was first sent after the abort, or one that was aborted together with it.
- It has the *abort epoch* of this or a later abort. A client that follows aborts drops its
  prefetched messages when it learns of a new epoch, and gets all messages again in order.
- The client has started again since then, so that it has no message from before the abort.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, Protocol

from broker.api.requests import Aborted
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.dispatch.masks import set_bits
from broker.topic.dispatch.outcomes import UNUSED
from broker.topic.on_done import OnDone
from broker.topic.state.cursor import CHUNK_ORDINALS, Cursor
from broker.topic.state.redelivery import RedeliveryCounts
from broker.topic.state.state_records import InputsAborted, StateRecord
from broker.topic.state.transaction_records import PendingEntry
from broker.topic.state.transaction_state import RANGES_PER_RECORD, Ranges
from magnetar.errors import ConnectionFailed

KEYS_PER_NOTIFICATION: Final = 1_000
SPARE_ABORTS: Final = 16
"""Finished aborts are forgotten when the number of all has doubled and grown by this many."""


class AbortsHost(Protocol):
    """The members of `Subscription` that `Aborts` uses."""

    name: str
    durable: bool
    cursor: Cursor
    counts: RedeliveryCounts
    dispatcher: Dispatcher

    def write_state(self, record: StateRecord, on_done: OnDone) -> None: ...


@dataclass(slots=True)
class _Abort:
    inputs: Ranges
    epoch: int
    sent_end: int
    """The ordinal from which all messages were first sent after this abort."""


class Aborts:
    """The aborts of one subscription whose inputs are not acknowledged yet."""

    __slots__ = ("_aborts", "_host", "_limit", "_next_owners_epoch")

    def __init__(self, host: AbortsHost, owner_epoch: int) -> None:
        self._host = host
        self._aborts: list[_Abort] = []
        self._limit = SPARE_ABORTS
        host.dispatcher.in_flight.abort_epoch = owner_epoch << 32 | 1
        self._next_owners_epoch = owner_epoch + 1 << 32

    @property
    def epoch(self) -> int:
        return self._host.dispatcher.in_flight.abort_epoch

    # --- aborting

    def protect(self, entries: Iterable[PendingEntry], floor: int = 0) -> None:
        """Keep cumulative acknowledgements from these messages and from all below `floor`.

        They are still pending, so no epoch of this owner shows that they were received again.
        """
        self._add(entries, floor, self._next_owners_epoch)

    def _add(self, entries: Iterable[PendingEntry], floor: int, epoch: int) -> None:
        host, inputs = self._host, Ranges()
        if host.dispatcher.consumers and not host.dispatcher.mode.cumulative:
            return  # without consumers, the mode is not known yet
        if host.cursor.floor < floor:
            inputs.add(host.cursor.floor, floor)
        for one in sorted(entries, key=lambda one: one.first_ordinal):
            inputs.add_mask(one.first_ordinal, one.mask)
        self._aborts.append(abort := _Abort(inputs, epoch, host.dispatcher.in_flight.sent_end))
        self._write(self._records(abort))
        if len(self._aborts) > self._limit:
            self._forget_finished()

    def redelivering(self, entries: Sequence[PendingEntry], floor: int = 0) -> None:
        """Put aborted inputs before the messages that consumers have prefetched.

        Call this after the inputs are queued, and before the next dispatch turn.
        """
        self._host.dispatcher.in_flight.abort_epoch += 1
        self._add(entries, floor, self.epoch)
        mode = self._host.dispatcher.mode
        if mode.cumulative:
            self._redeliver_prefetched()
        elif mode.hold:
            self._announce_keys(entries)

    def _redeliver_prefetched(self) -> None:
        dispatcher, counts = self._host.dispatcher, self._host.counts
        for consumer in list(dispatcher.consumers):
            if dispatcher.has_untracked:  # only a restart of dispatch finds all of them
                dispatcher.outcomes.take_back_unused(consumer, {})
                consumer.end(ConnectionFailed("a transaction was aborted"))
            elif consumer.follows_aborts and not (consumer.held and dispatcher.switching):
                for key in list(consumer.held):
                    pending = counts.pending_in(dispatcher.in_flight.entries[key].first_ordinal)
                    dispatcher.outcomes.take_back(consumer, key, ~pending, UNUSED)
                consumer.end_notified = False
                consumer.notify(Aborted(self.epoch))
        dispatcher.offer_all()

    def _announce_keys(self, entries: Sequence[PendingEntry]) -> None:
        dispatcher, keys = self._host.dispatcher, dict[str, None]()
        for one in entries:
            waiting = dispatcher.waiting.get((one.ledger_id, one.entry_id))
            if waiting is not None and waiting.keys is not None:
                found = (waiting.keys[index] for index in set_bits(one.mask))
                keys.update((key, None) for key in found if key is not None)
        remaining = iter(keys)
        while some := tuple(islice(remaining, KEYS_PER_NOTIFICATION)):
            for consumer in dispatcher.consumers:
                if consumer.follows_aborts and consumer.held:
                    consumer.notify(Aborted(keys=some))

    def start_again(self) -> None:
        """Note that no client has a message that was delivered so far."""
        self._host.dispatcher.in_flight.sent_end = 0
        if self._aborts:
            self._aborts.clear()
            self._write([InputsAborted(self._host.name, ())])

    # --- cumulative acknowledgements

    def unsettled_before(self, floor: int, abort_epoch: int) -> Ranges:
        """Return the inputs of transactions that a cumulative acknowledgement must leave out.

        Those of open transactions count too, because an abort may be on its way.
        """
        found = self.overtaken_by(floor - 1, abort_epoch, is_exact=False)
        for first, mask in self._host.counts.pending.items():
            if first < floor:
                found.add_mask(first, mask)
        if self._host.cursor.floor < self._host.counts.pending_below:
            found.add(self._host.cursor.floor, self._host.counts.pending_below)
        return found

    def overtaken_by(self, last: int, epoch: int, *, is_exact: bool = True) -> Ranges:
        """Return the aborted inputs that a cumulative acknowledgement must not cover.

        `last` is the ordinal that it names, and `epoch` is its abort epoch or 0. Unless `is_exact`
        is true, the application may have named a message of the following batch.
        """
        found = Ranges()
        if not self._aborts:
            return found
        self._forget_finished()
        if epoch > self.epoch:  # it is from before a restore
            epoch = 0
        if not is_exact and self._begins_pulsar_batch(last + 1):
            last += 1
        for one in self._aborts:
            if epoch < one.epoch and last < one.sent_end and last not in one.inputs:
                for first, end in one.inputs.between(self._host.cursor.floor, last):
                    found.add(first, end)
        return found

    def _begins_pulsar_batch(self, ordinal: int) -> bool:
        """For a part of a batch, Pulsar's clients acknowledge the entry before it."""
        dispatcher = self._host.dispatcher
        return any(one.whole_entries for one in dispatcher.consumers) and any(
            one.first_ordinal == ordinal and one.count > 1 for one in dispatcher.in_flight.values()
        )

    def was_sent_before(self, last: PendingEntry, inputs: Ranges) -> bool:
        """Return whether an entry's last message was last sent before these inputs' aborts."""
        dispatcher, bit = self._host.dispatcher, 1 << last.mask.bit_length() - 1
        sent = dispatcher.in_flight.get((last.ledger_id, last.entry_id))
        part = next((one for one in sent.parts if one.mask & bit), None) if sent else None
        if part is None or dispatcher.has_untracked:
            return False
        epochs = (one.epoch for one in self._aborts if one.inputs.first in inputs)
        return part.abort_epoch < min(epochs)

    def _forget_finished(self) -> None:
        """Keep only the inputs that are unacknowledged, each in its latest abort."""
        later, cursor = Ranges(), self._host.cursor
        for one in reversed(self._aborts):
            inputs, one.inputs = one.inputs, Ranges()
            for whole in inputs.between(cursor.floor):
                for first, end in [*later.outside(*whole)]:
                    count = end - first
                    if count > CHUNK_ORDINALS or cursor.mask(first, count).bit_count() < count:
                        one.inputs.add(first, end)
                later.add(*whole)
        self._aborts = [one for one in self._aborts if one.inputs]
        self._limit = 2 * len(self._aborts) + SPARE_ABORTS

    # --- state

    def restore(self, record: InputsAborted) -> None:
        if not record.ranges:
            self._aborts.clear()
            return
        self._aborts.append(_Abort(inputs := Ranges(), record.abort_epoch, 0))
        for first, end in record.ranges:
            inputs.add(first, end)

    def loaded(self, end_ordinal: int) -> None:
        """Assume that an earlier owner has delivered all messages."""
        self._host.dispatcher.in_flight.sent_end = end_ordinal
        self._forget_finished()
        for one in self._aborts:
            one.sent_end = end_ordinal

    def snapshot(self) -> list[StateRecord]:
        self._forget_finished()
        return [record for one in self._aborts for record in self._records(one)]

    def _records(self, abort: _Abort) -> Iterator[InputsAborted]:
        remaining = abort.inputs.between()
        while some := tuple(islice(remaining, RANGES_PER_RECORD)):
            yield InputsAborted(self._host.name, some, abort.epoch)

    def _write(self, records: Iterable[InputsAborted]) -> None:
        for record in records if self._host.durable else ():
            self._host.write_state(record, lambda _error: None)
