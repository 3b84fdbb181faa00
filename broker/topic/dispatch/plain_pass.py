"""Dispatch without key ordering: each message goes to the next consumer."""

from __future__ import annotations

from broker.topic.dispatch.capacity import NO_BOUND
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.next_run import next_run
from broker.topic.dispatch.outstanding import Piece
from broker.topic.dispatch.sender import Sender
from broker.topic.dispatch.shares import divide
from broker.topic.log.priority_reader import PriorityReader
from broker.topic.log.run import Stretch
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import full_mask


class PlainPass:
    """Sends redeliveries first, in log order, then new messages.

    With `priorities`, a new message goes before the others if it has a higher priority.
    """

    def __init__(self, sender: Sender, priorities: PriorityReader | None) -> None:
        self._priorities = priorities
        self._sender = sender

    def run(self) -> None:
        """Send messages until the pass's byte budget is spent or nothing more can be sent."""
        sender = self._sender
        while sender.budget > 0:
            pieces = sender.next_queue() if sender.outstanding.has_unsent else None
            if pieces is not None and not (self._priorities and self._is_overtaken(pieces[0])):
                if not sender.serve(pieces):
                    return
            elif sender.reading or not self._serve_fresh():
                return

    def _is_overtaken(self, piece: Piece) -> bool:
        sender = self._sender
        highest = self._priorities and self._priorities.highest()
        if not highest or sender.capacity.fresh() <= 0:  # redeliveries must go on at a limit
            return sender.reader.is_filtering and sender.capacity.fresh() > 0
        return highest[0] > piece.entry.priority

    def _serve_fresh(self) -> bool:
        """Send the log's next messages. Return False if the log or the capacity is exhausted."""
        sender = self._sender
        capacity = sender.capacity
        if sender.is_queue and sender.reader.at_end:
            return False  # a full consumer loses its place only if a message passes it
        consumer = sender.picker.first(capacity.has_any)
        if consumer is None or (limit := capacity.fresh()) <= 0:
            return False
        is_alone = sender.step == NO_BOUND
        max_messages = min(limit, capacity.left_of(consumer)) if is_alone else limit
        stretch = next_run(sender, max_messages, capacity.last_free_bytes)
        if stretch is not None and self._deal(stretch, consumer):
            return not sender.reader.at_end or capacity.is_at_bound(consumer)
        entry = sender.reader.next()
        if entry is None:
            return False
        mask = sender.deliverable(entry, full_mask(entry.count) ^ entry.unselected)
        if not mask:
            return True
        if entry.first_ordinal in sender.progress.counts:
            self._queue_redelivered(entry, mask)
        elif sender.may_be_chunk(entry) or (
            mask := sender.share(consumer, Piece(entry, mask), mask, limit)
        ):
            sender.outstanding.queue_first([Piece(entry, mask)], is_queue=sender.is_queue)
        return True

    def _deal(self, stretch: Stretch, first: Consumer) -> bool:
        """Send a run, beginning with the consumer that the picker has just returned.

        Several consumers alternate entry by entry, so that slow jobs are shared among idle workers.
        Return False if the first entry has to be divided.
        """
        sender = self._sender
        run, start, end = stretch
        messages = run.ordinals[end] - run.ordinals[start]
        if sender.step != NO_BOUND or sender.pulled_consumers:
            if 1 < messages == end - start and not sender.pulled_consumers:
                capacity_of = sender.capacity.strictly_of
                everything = full_mask(messages)
                masks = divide(
                    sender.picker, capacity_of, everything, messages, 1, interleaved=True
                )
                if masks:
                    sender.send_run(
                        (run, start, start + max(masks.values()).bit_length()), None, masks
                    )
                return bool(masks)
            stretch = run, start, start + 1
            messages = run.ordinals[start + 1] - run.ordinals[start]
            is_divided = messages > sender.step and first.takes_shares
            if is_divided or messages > sender.capacity.left_of(first):
                return False
        sender.send_run(stretch, None, {first: (1 << messages) - 1})
        sender.picker.served(first)
        return True

    def _queue_redelivered(self, entry: StoredEntry, mask: int) -> None:
        """Queue messages that were just read from the log, but have failed before."""
        sender = self._sender
        found = [
            Piece(entry, part, history.count, history.reason)
            for part, history in sender.progress.counts.split(entry.first_ordinal, mask)
            if not sender.outcomes.defer_if_needed(entry, part, None, history)
        ]
        sender.outstanding.queue_first(found, is_queue=sender.is_queue)
