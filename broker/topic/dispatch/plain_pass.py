"""Dispatch without key ordering: each message goes to the next consumer."""

from broker.topic.dispatch.capacity import NO_BOUND
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.next_run import next_run
from broker.topic.dispatch.outstanding import Piece
from broker.topic.dispatch.sender import Sender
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
            pieces = sender.next_queue() if sender.outstanding.has_undelivered else None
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
        is_shared = sender.step != NO_BOUND
        stretch = next_run(
            sender,
            max_messages=limit if is_shared else min(limit, capacity.left_of(consumer)),
            max_bytes=capacity.last_free_bytes,
        )
        if stretch is not None and not is_shared:
            self._send(stretch, consumer)
            return not sender.reader.at_end or capacity.is_at_bound(consumer)
        if stretch is not None and self._deal(stretch):
            return True
        entry = sender.reader.next()
        if entry is None:
            return False
        left_out = entry.unselected | sender.reader.kept_mask
        mask = sender.deliverable(entry, full_mask(entry.count) & ~left_out)
        if not mask:
            return True
        if entry.first_ordinal in sender.progress.counts:
            self._queue_redelivered(entry, mask)
        elif sender.may_be_chunk(entry) or (
            mask := sender.share(consumer, Piece(entry, mask), mask, limit)
        ):
            sender.outstanding.queue_first([Piece(entry, mask)], is_queue=sender.is_queue)
        return True

    def _send(self, stretch: Stretch, consumer: Consumer) -> None:
        run, start, end = stretch
        mask = (1 << run.ordinals[end] - run.ordinals[start]) - 1
        self._sender.send_run(stretch, None, {consumer: mask}, {consumer: range(start, end)})

    def _deal(self, stretch: Stretch) -> bool:
        """Send a run's entries in rotation, so that slow jobs are shared among idle workers.

        Stop at an entry that has to be divided. Return False if that is the first.
        """
        sender = self._sender
        picker = sender.picker
        run, start, end = stretch
        ordinals = run.ordinals
        capacities: dict[Consumer, int] = {}
        masks: dict[Consumer, int] = {}
        places_of: dict[Consumer, list[int]] = {}

        def has_capacity(consumer: Consumer) -> bool:
            if consumer not in capacities:
                capacities[consumer] = sender.capacity.strictly_of(consumer)
            return capacities[consumer] > 0

        place = start
        shift = 0
        while place < end and (consumer := picker.first(has_capacity)) is not None:
            count = ordinals[place + 1] - ordinals[place]
            if count > capacities[consumer] or (count > sender.step and consumer.takes_shares):
                break
            capacities[consumer] -= count
            masks[consumer] = masks.get(consumer, 0) | (1 << count) - 1 << shift
            places_of.setdefault(consumer, []).append(place)
            picker.served(consumer)
            place += 1
            shift += count
        if masks:
            sender.send_run((run, start, place), None, masks, places_of)
        return bool(masks)

    def _queue_redelivered(self, entry: StoredEntry, mask: int) -> None:
        """Queue messages that were just read from the log, but have failed before."""
        sender = self._sender
        found = [
            Piece(entry, part, history.count, history.reason)
            for part, history in sender.progress.counts.split(entry.first_ordinal, mask)
            if not sender.outcomes.defer_if_needed(entry, part, None, history)
        ]
        sender.outstanding.queue_first(found, is_queue=sender.is_queue)
