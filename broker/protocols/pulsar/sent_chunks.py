"""Finds the chunks to redeliver. Some clients name only the last chunk of a message."""

from typing import Final

from broker.api.requests import Delivery, EntryKey, MessagePosition
from broker.topic.dispatch.consumer_session import ConsumerSession
from magnetar.entry import parse_prefix
from magnetar.entry.chunks import chunk_of

MAX_STALE: Final = 64


class SentChunks:
    """The chunks that one consumer got."""

    def __init__(self) -> None:
        self._messages: dict[EntryKey, tuple[bytes, int]] = {}
        """Each chunk's message and redelivery count, so that none is redelivered twice."""

    def add(self, delivery: Delivery, session: ConsumerSession) -> None:
        """Remember a delivery if it is a chunk."""
        if (chunk := chunk_of(parse_prefix(delivery.entry)[1])) is None:
            return
        if len(self._messages) > 2 * session.unacknowledged + MAX_STALE:
            self._messages = {
                key: one for key, one in self._messages.items() if session.has_entry(key)
            }
        key = delivery.ledger_id, delivery.entry_id
        self._messages[key] = chunk.message_id, delivery.redelivery_count

    def completed(self, positions: list[MessagePosition]) -> list[MessagePosition]:
        """Return these positions, and those of the earlier chunks of their messages."""
        named = {(one.ledger_id, one.entry_id) for one in positions}
        ends = {self._messages[key]: key for key in sorted(named & self._messages.keys())}
        earlier = [
            MessagePosition(*key)
            for key, message in (self._messages.items() if ends else ())
            if message in ends and key < ends[message] and key not in named
        ]
        return earlier + positions
