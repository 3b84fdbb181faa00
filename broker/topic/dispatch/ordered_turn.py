"""Dispatch with key ordering. Messages are routed one by one, and sent grouped by entry."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.outcomes import Order, OutcomeHandler, keyed_of
from broker.topic.dispatch.range_slots import range_keys
from broker.topic.dispatch.sender import Piece, Sender
from broker.topic.dispatch.waiting import Wait, WaitingEntry, WaitingPart
from broker.topic.log.chunk_positions import chunk_in
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import full_mask, lowest_bits
from broker.topic.state.redelivery import NEVER_FAILED, History
from magnetar.errors import InvalidFrame

Keys = Sequence[str | None]


class OrderedTurn:
    """Dispatches messages while keeping messages with the same key in order.

    Waiting messages are sent before new messages. If a key is blocked, its messages are queued so
    that other keys can continue. The setting `look_ahead_messages` limits how many are queued. The
    callback `wake_in` schedules dispatch after the given number of seconds.
    """

    def __init__(
        self,
        sender: Sender,
        outcomes: OutcomeHandler,
        order: Order,
        wake_in: Callable[[float], None],
    ) -> None:
        self._sender = sender
        self._outcomes = outcomes
        self._order = order
        self._wake_in = wake_in
        self._recheck_waiting = False
        self._stalled_since_s: float | None = None

    def clear(self) -> None:
        self._stalled_since_s = None

    def run(self, now_s: float) -> None:
        """Send messages until the turn's byte budget is spent or nothing more can be sent."""
        sender = self._sender
        if sender.unsent:
            self._reroute_unsent()
        self._serve_waiting()
        while sender.budget > 0:
            pieces = sender.next_queue()
            if pieces is not None:
                if not sender.serve(pieces, self._outcomes):
                    break
            elif sender.reading or not self._read():
                break
            elif self._recheck_waiting:
                self._recheck_waiting = False
                self._serve_waiting()
        if self._order.sticky and self._order.ranges is None:
            self._bypass_idle_owners(now_s)

    def _keep_chunks_together(self, sent: StoredEntry, keys: Keys | None) -> None:
        """A client discards the later chunks of a message if another one got the first."""
        if keys and keys[0] is not None and self._sender.may_be_chunk(sent) and chunk_in(sent):
            self._order.require_draining(keys[0])

    # --- waiting messages

    def _serve_waiting(self) -> None:
        sender, order = self._sender, self._order
        for owner in order.owners_waited_for():
            if owner is not None:
                self._serve_owner(owner)
                continue
            while sender.budget > 0 and order.first(None) is not None:
                consumer = sender.picker.first(sender.has_capacity)
                if consumer is None or not self._serve_entry(None, consumer):
                    return
                sender.picker.served(consumer)

    def _serve_owner(self, owner: ConsumerSession) -> None:
        """Send a consumer the waiting messages of its keys, up to its capacity."""
        while self._sender.budget > 0 and self._serve_entry(owner, owner):
            pass

    def _serve_entry(self, owner: ConsumerSession | None, consumer: ConsumerSession) -> bool:
        """Send a group of waiting messages from one entry to the consumer.

        All messages in the group have the same redelivery count and failure reason. Return whether
        any message was sent or dropped.
        """
        sender, order = self._sender, self._order
        state = order.first(owner)
        if state is None or (capacity := sender.capacity(consumer)) <= 0:
            return False
        entry = state.waiting[0][2]
        body = sender.cache.get(entry.key)
        if body is None:
            self._pause_if_evicted()
            return False
        if owner is None:
            capacity = min(capacity, sender.step)
        capacity = sender.throttle.affordable(body, capacity)
        run, withdrawn, history = 0, False, (-1, "", False)
        while state is not None and run.bit_count() < capacity:
            ordinal, fresh, holder = state.waiting[0]
            bit = 1 << (ordinal - holder.first_ordinal)
            if holder is not entry:
                break
            part = sender.waiting.part_of(entry, bit)
            assert part is not None, "a message queued in KeyOrder is missing from Waiting"
            if run and (part.redelivered, part.reason, fresh) != history:
                break
            if fresh and sender.fresh_capacity() <= run.bit_count():
                break
            if self._is_still_due(body, entry, part, bit):
                if owner is None and sender.may_be_chunk(body):
                    if (routed := sender.chunk_consumer(body, consumer)) is None:
                        break
                    consumer = routed
                history = (part.redelivered, part.reason, fresh)
                order.send(state, consumer)
                sender.waiting.take(entry, part, bit)
                run |= bit
            else:
                withdrawn = True
            state = order.first(owner)
        if run:
            sender.send(consumer, body, run, history[0], history[1], entry.keys)
            if consumer.allows_out_of_order:
                self._keep_chunks_together(body, entry.keys)
        if entry.key not in sender.waiting:
            sender.cache.drop(entry.key)
        return run > 0 or withdrawn

    def _pause_if_evicted(self) -> None:
        """Send no new messages while an evicted entry is read again.

        Other keys would take the permits each time, and the entry would be evicted again.
        """
        cache = self._sender.cache
        self._sender.reading |= cache.was_evicted and cache.problem is None

    def _is_still_due(
        self, body: StoredEntry, entry: WaitingEntry, part: WaitingPart, bit: int
    ) -> bool:
        """Return whether a key's first waiting message is to be sent, or else take it out."""
        if not self._sender.deliverable(body, bit):
            self._outcomes.withdraw(entry.key, bit)
            return False
        if not self._sender.host.counts.pending:
            return True
        history = History(part.redelivered, reason=part.reason)
        return bool(self._outcomes.hold_pending(body, bit, entry.keys, history))

    def _bypass_idle_owners(self, now_s: float) -> None:
        """Send waiting messages to another consumer if their key's owner accepts no messages.

        This happens after `idle_owner_s` with nothing in flight. Without it, one consumer that has
        no permits could stall the whole subscription.
        """
        sender, order = self._sender, self._order
        if sender.in_flight.messages or order.first_of_all() is None:
            self._stalled_since_s = None
            return
        consumer = sender.picker.first(sender.has_capacity)
        if consumer is None:
            return
        if self._stalled_since_s is None:
            self._stalled_since_s = now_s
        left_s = self._stalled_since_s + sender.limits.idle_owner_s - now_s
        if left_s > 0:
            self._wake_in(left_s)
            return
        while (
            sender.budget > 0
            and sender.capacity(consumer) > 0
            and (state := order.first_of_all()) is not None
        ):
            ordinal, fresh, entry = state.waiting[0]
            body = sender.cache.get(entry.key)
            if body is None or (fresh and sender.fresh_capacity() <= 0):
                break
            bit = 1 << (ordinal - entry.first_ordinal)
            part = sender.waiting.part_of(entry, bit)
            assert part is not None, "a message queued in KeyOrder is missing from Waiting"
            if not self._is_still_due(body, entry, part, bit):
                continue
            order.send(state, consumer)
            sender.waiting.take(entry, part, bit)
            sender.send(consumer, body, bit, part.redelivered, part.reason, entry.keys)
            if consumer.allows_out_of_order:
                self._keep_chunks_together(body, entry.keys)

    # --- new messages

    def _read(self) -> bool:
        """Route the log's next messages. Return False if the log or the capacity is exhausted."""
        sender = self._sender
        if sender.picker.first(sender.has_capacity) is None:
            return False
        if sender.at_look_ahead_bound():
            return False
        capacity = sender.fresh_capacity()
        if capacity <= 0:
            return False
        if sender.unrouted:
            entry, mask, *_ = sender.unrouted.pop()
        else:
            read = sender.reader.next()
            if read is None:
                return False
            entry, mask = read, full_mask(read.count)
        mask, capacity = (
            sender.deliverable(entry, mask),
            sender.throttle.affordable(entry, capacity),
        )
        if mask.bit_count() > capacity:
            now = lowest_bits(mask, capacity)
            sender.unrouted.append(Piece(entry, mask ^ now, 0, "", None, True))
            mask = now
        if mask:
            self._route(entry, mask)
        return True

    def _route(self, entry: StoredEntry, mask: int) -> None:
        sender, order = self._sender, self._order
        first, keys = entry.first_ordinal, self._keys_of(entry)
        parts = sender.host.counts.split(first, mask)
        if len(parts) > 1 or parts[0][1] is not NEVER_FAILED:
            pieces = [self._route_redelivered(entry, keys, *part) for part in parts]
            sender.unsent.extend(
                sender.in_message_order([piece for piece in pieces if piece is not None])
            )
            return
        if keys is None:
            sender.unsent.append(Piece(entry, mask, 0, "", None, True))
            return
        found = order.route(keys, mask, sender.capacity)
        for consumer, part in found.sent.items():
            sender.send(consumer, entry, part, 0, "", keys)
            if consumer.allows_out_of_order:
                self._keep_chunks_together(entry, keys)
        if found.unrestricted:
            sender.unsent.append(Piece(entry, found.unrestricted, 0, "", keys, True))
        if found.aside:
            self._set_aside(entry, keys, found.aside, NEVER_FAILED)
            self._recheck_waiting |= order.fifo

    def _keys_of(self, entry: StoredEntry) -> Keys | None:
        """Return the key of each message in the entry, or None if it has no keys.

        An entry that cannot be decoded also gives None. It is then delivered, so that the consumer
        sees the error.
        """
        try:
            view = self._sender.opened.view(entry)
            return view.keys() if self._order.ranges is None else range_keys(view)
        except InvalidFrame:
            return None

    def _route_redelivered(
        self, entry: StoredEntry, keys: Keys | None, mask: int, history: History
    ) -> Piece | None:
        """Route messages that were just read from the log, but have failed before.

        Failed messages are read again after the topic moves to this broker or the subscription's
        type changes. Return the messages that have no key, since any consumer may get them.
        """
        if self._outcomes.defer_if_needed(entry, mask, keys, history):
            return None
        keyed = keyed_of(keys, mask) if keys is not None else 0
        if keyed and keys is not None:
            self._set_aside(entry, keys, keyed, history)
            self._recheck_waiting = True
        if mask == keyed:
            return None
        return Piece(entry, mask & ~keyed, history.count, history.reason, keys, True)

    def _set_aside(self, entry: StoredEntry, keys: Keys, mask: int, history: History) -> None:
        sender, key = self._sender, (entry.ledger_id, entry.entry_id)
        holder: WaitingEntry = sender.waiting.entry(key, entry.first_ordinal, entry.count, keys)
        failed_before = history.count > 0 or history.holds
        sender.waiting.add(
            holder,
            mask,
            history.count,
            history.reason,
            Wait.TURN if failed_before else Wait.KEY,
            ordered=True,
        )
        if history.holds:
            self._order.kept(entry.first_ordinal, keys, mask, holder, failed=True, now=True)
        else:
            self._order.set_aside(entry.first_ordinal, keys, mask, holder, fresh=not failed_before)
        sender.cache.put(entry)

    def _reroute_unsent(self) -> None:
        """Route the unsent messages again.

        Since they were last routed, an earlier message may have failed and blocked their key.
        """
        if self._order.sticky or not len(self._order):
            return
        sender = self._sender
        pieces, sender.unsent = sender.unsent, deque()
        for piece in pieces:
            if piece.keys is None:
                sender.unsent.append(piece)
                continue
            entry = piece.entry
            found = self._order.route(piece.keys, piece.mask, sender.capacity)
            if found.unrestricted:
                sender.unsent.append(piece._replace(mask=found.unrestricted))
            if found.aside:
                self._set_aside(
                    entry, piece.keys, found.aside, History(piece.redelivered, reason=piece.reason)
                )
