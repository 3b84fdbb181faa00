"""A turn of dispatch where keys have no order: whole entries, to whoever's turn it is."""

from __future__ import annotations

from broker.dispatch.returns import Returns
from broker.dispatch.sender import Piece, Sender
from broker.log.stored_entry import StoredEntry
from broker.state.cursor import full_mask, lowest_bits


class PlainTurn:
    """Redelivered messages first, in the order of the log; then the log itself."""

    def __init__(self, sender: Sender, returns: Returns) -> None:
        self._sender = sender
        self._returns = returns

    def run(self) -> None:
        """Until the budget is spent, nobody takes more, or there is nothing more."""
        sender = self._sender
        while sender.budget > 0:
            pieces = sender.source()
            if pieces is not None:
                if not sender.serve(pieces):
                    return
            elif sender.reading or not self._serve_fresh():
                return

    def _serve_fresh(self) -> bool:
        """Hand out the log's next messages; False when there are none, or not for anybody."""
        sender = self._sender
        consumer = sender.choice.first(sender.able)
        room = sender.fresh_room() if consumer is not None else 0
        if consumer is None or room <= 0:
            return False
        entry = sender.reader.next()
        if entry is None:
            return False
        mask = sender.deliverable(entry, full_mask(entry.count))
        if entry.first_ordinal in sender.host.counts:
            self._sort_redelivered(entry, mask)
        elif mask:
            room = sender.throttle.affordable(entry, min(room, sender.room_found))
            if mask.bit_count() > room:
                now = lowest_bits(mask, room)
                sender.spare.append(Piece(entry, mask ^ now, 0, "", None, True))
                mask = now
            sender.hand_out(consumer, entry, mask, 0, "", None)
            sender.choice.served(consumer)
        return True

    def _sort_redelivered(self, entry: StoredEntry, mask: int) -> None:
        """Messages some of which failed before, at an earlier owner of the topic."""
        sender, found = self._sender, []
        for part, history in sender.host.counts.split(entry.first_ordinal, mask) if mask else ():
            if not self._returns.kept_back(entry, part, None, history):
                found.append(Piece(entry, part, history.count, history.reason, None, True))
        sender.spare.extend(sender.in_turn(found))
