"""Dispatch without key ordering: each message goes to the next consumer."""

from __future__ import annotations

from broker.topic.dispatch.outcomes import OutcomeHandler
from broker.topic.dispatch.sender import Piece, Sender
from broker.topic.dispatch.whole_entries import send_whole_entries
from broker.topic.log.priority_reader import PriorityReader
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import full_mask


class PlainTurn:
    """Sends redeliveries first, in log order, then new messages.

    With `priorities`, a new message goes before the others if it has a higher priority.
    """

    def __init__(
        self, sender: Sender, outcomes: OutcomeHandler, priorities: PriorityReader | None
    ) -> None:
        self._priorities = priorities
        self._sender = sender
        self._outcomes = outcomes

    def run(self) -> None:
        """Send messages until the turn's byte budget is spent or nothing more can be sent."""
        sender = self._sender
        while sender.budget > 0:
            pieces = sender.next_queue()
            if pieces is not None and not (self._priorities and self._is_overtaken(pieces[0])):
                if not sender.serve(pieces, self._outcomes):
                    return
            elif sender.reading or not self._serve_fresh():
                return

    def _is_overtaken(self, piece: Piece) -> bool:
        sender, highest = self._sender, self._priorities and self._priorities.highest()
        if not highest or sender.fresh_capacity() <= 0:  # redeliveries must go on at a limit
            return sender.reader.is_filtering and sender.fresh_capacity() > 0
        return highest[0] > piece.entry.priority

    def _serve_fresh(self) -> bool:
        """Send the log's next messages. Return False if the log or the capacity is exhausted."""
        sender = self._sender
        if sender.is_queue and sender.reader.at_end:
            return False  # a full consumer loses its place only if a message passes it
        consumer = sender.picker.first(sender.has_capacity)
        capacity = sender.fresh_capacity() if consumer is not None else 0
        if consumer is None or capacity <= 0:
            return False
        if send_whole_entries(sender, consumer, capacity):
            return True
        entry = sender.reader.next()
        if entry is None:
            return False
        mask = sender.deliverable(entry, full_mask(entry.count) ^ entry.unselected)
        if entry.first_ordinal in sender.host.counts:
            self._queue_redelivered(entry, mask)
        elif mask and sender.may_be_chunk(entry):
            sender.unsent.appendleft(Piece(entry, mask, 0, "", None, True))
        elif mask and (
            rest := sender.share(
                consumer, entry, mask, capacity, redelivered=0, reason="", keys=None
            )
        ):
            sender.unsent.appendleft(Piece(entry, rest, 0, "", None, True))
        return True

    def _queue_redelivered(self, entry: StoredEntry, mask: int) -> None:
        """Queue messages that were just read from the log, but have failed before."""
        sender, found = self._sender, []
        for part, history in sender.host.counts.split(entry.first_ordinal, mask) if mask else ():
            if not self._outcomes.defer_if_needed(entry, part, None, history):
                found.append(Piece(entry, part, history.count, history.reason, None, True))
        sender.unsent.extendleft(reversed(sender.in_message_order(found)))
