"""Keeps later messages and acknowledgements from overtaking the inputs of an abort (X8).

`broker.topic.state.aborted_inputs` has the rules.
"""

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from broker.api.requests import Aborted
from broker.topic.dispatch.failure import UNUSED
from broker.topic.state.transaction_records import PendingEntry
from broker.topic.state.transaction_state import Ranges
from broker.topic.subscriptions.host import HelperHost
from magnetar.errors import ConnectionFailed

KEYS_PER_NOTIFICATION: Final = 1_000


class Aborts:
    """Stores one subscription's aborts, and tells its consumers about them."""

    __slots__ = ("_dispatcher", "_progress", "_subscription", "_view")

    def __init__(self, subscription: HelperHost) -> None:
        self._subscription = subscription
        self._dispatcher = subscription.dispatcher
        self._view = subscription.dispatcher.view
        self._progress = subscription.progress

    # --- aborting

    def protect(self, entries: Iterable[PendingEntry], floor: int = 0) -> None:
        """Keep cumulative acknowledgements from these pending messages and all below `floor`."""
        self._add(entries, floor, is_pending=True)

    def _add(self, entries: Iterable[PendingEntry], floor: int, *, is_pending: bool) -> None:
        dispatcher = self._dispatcher
        if dispatcher.consumers and not dispatcher.mode.cumulative:
            return  # without consumers, the mode is not known yet
        sent_end = self._view.sent_end
        records = self._progress.abort(entries, floor, sent_end=sent_end, is_pending=is_pending)
        self._subscription.store(records)

    def redelivering(self, entries: Sequence[PendingEntry], floor: int = 0) -> None:
        """Put aborted inputs before the messages that consumers have prefetched.

        Call this after the inputs are queued, and before the next pass of dispatch.
        """
        self._progress.begin_abort_epoch()
        self._add(entries, floor, is_pending=False)
        if self._dispatcher.mode.cumulative:
            self._redeliver_prefetched()
        elif self._dispatcher.mode.hold:
            self._announce_keys(entries)

    def _redeliver_prefetched(self) -> None:
        dispatcher = self._dispatcher
        for consumer in list(dispatcher.consumers):
            if self._view.has_untracked:  # only a restart of dispatch finds all of them
                dispatcher.take_back_unused(consumer, {})
                consumer.end(ConnectionFailed("a transaction was aborted"))
            elif consumer.follows_aborts and not (consumer.has_in_flight and self._view.switching):
                for key in self._view.entries_in_flight(consumer):
                    span = self._view.span_of(key)
                    pending = self._progress.counts.pending_in(span[0]) if span else 0
                    dispatcher.take_back(consumer, key, ~pending, UNUSED)
                consumer.end_notified = False
                consumer.notify(Aborted(self._progress.abort_epoch))
        dispatcher.offer_all()

    def _announce_keys(self, entries: Sequence[PendingEntry]) -> None:
        dispatcher = self._dispatcher
        keys = (key for x in entries for key in self._view.waiting_keys_of(x[:2], x.mask))
        remaining = iter(dict.fromkeys(keys))
        while some := tuple(islice(remaining, KEYS_PER_NOTIFICATION)):
            for consumer in dispatcher.consumers:
                if consumer.follows_aborts and consumer.has_in_flight:
                    consumer.notify(Aborted(keys=some))

    def start_again(self) -> None:
        """Note that no client has a message that was delivered so far."""
        self._dispatcher.assume_sent_below(0)
        self._subscription.store(self._progress.forget_aborts())

    # --- cumulative acknowledgements

    def unsettled_before(self, floor: int, abort_epoch: int) -> Ranges:
        """Return the inputs of transactions that a cumulative acknowledgement must leave out.

        Those of open transactions count too, because an abort may be on its way.
        """
        found = self.overtaken_by(floor - 1, abort_epoch, is_exact=False)
        counts = self._progress.counts
        for first, mask in counts.pending.items():
            if first < floor:
                found.add_mask(first, mask)
        if self._progress.cursor.floor < counts.pending_below:
            found.add(self._progress.cursor.floor, counts.pending_below)
        return found

    def overtaken_by(self, last: int, epoch: int, *, is_exact: bool = True) -> Ranges:
        """Return the aborted inputs that a cumulative acknowledgement must not cover.

        `last` is the ordinal that it names, and `epoch` is its abort epoch or 0. Unless `is_exact`
        is true, the application may have named a message of the following batch.
        """
        if not self._progress.aborted:
            return Ranges()
        if epoch > self._progress.abort_epoch:  # it is from before a restore
            epoch = 0
        if not is_exact and self._begins_pulsar_batch(last + 1):
            last += 1
        return self._progress.aborted.overtaken_by(last, epoch)

    def _begins_pulsar_batch(self, ordinal: int) -> bool:
        """For a part of a batch, Pulsar's clients acknowledge the entry before it."""
        has_pulsar = any(one.whole_entries for one in self._dispatcher.consumers)
        return has_pulsar and self._view.has_batch_in_flight_at(ordinal)

    def was_sent_before(self, last: PendingEntry, inputs: Ranges) -> bool:
        """Return whether an entry's last message was last sent before these inputs' aborts."""
        sent_in = self._view.abort_epoch_of(last[:2], 1 << last.mask.bit_length() - 1)
        if sent_in is None or self._view.has_untracked:
            return False
        return sent_in < self._progress.aborted.first_epoch_of(inputs)
