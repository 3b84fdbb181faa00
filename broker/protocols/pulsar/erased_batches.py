"""Remembers which erased batches a consumer got with new batch indexes.

The C++ and Go clients acknowledge a batch only if they got all its messages. So what compaction has
left of one (C6) is sent to them as a whole batch, whose indexes are not those of the log.
"""

from dataclasses import replace
from typing import Final

from broker.api.requests import Delivery, EntryKey, MessagePosition
from broker.topic.dispatch.consumer_session import ConsumerSession
from magnetar.entry import parse_prefix

SPARE_ENTRIES: Final = 100


class ErasedBatches:
    """The renumbered batches of one consumer. It forgets those that are no longer in flight."""

    def __init__(self) -> None:
        self._picked: dict[EntryKey, int] = {}
        self.sought_ordinal = -1
        """The target of a seek by id. The client skips by index, so its batch keeps its indexes."""

    def renumbers(self, delivery: Delivery, session: ConsumerSession) -> bool:
        """Return whether a delivery is sent with new indexes, and remember it."""
        if len(self._picked) > 2 * session.unacknowledged + SPARE_ENTRIES:
            self._picked = {
                key: mask for key, mask in self._picked.items() if session.has_entry(key)
            }
        key = delivery.ledger_id, delivery.entry_id
        if delivery.picked and parse_prefix(delivery.entry)[0].first_ordinal > self.sought_ordinal:
            self._picked[key] = int.from_bytes(delivery.picked, "little")
            return True
        self._picked.pop(key, None)
        return False

    def has_log_indexes(self, position: MessagePosition, session: ConsumerSession) -> bool:
        """Return whether a batch was sent with the log's indexes, or False if that is unknown."""
        key = position.ledger_id, position.entry_id
        return session.has_entry(key) and key not in self._picked

    def without_erased(self, position: MessagePosition) -> MessagePosition:
        """Narrow the position of a whole batch to the messages that were sent."""
        picked = self._picked.get((position.ledger_id, position.entry_id))
        return replace(position, batch_mask=picked) if picked else position
