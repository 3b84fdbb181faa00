"""Sends all chunks of a message to one consumer of a shared subscription."""

from collections.abc import Callable
from typing import Final

from broker.topic.dispatch.consumer import Consumer
from broker.topic.log.chunk_positions import chunk_in
from broker.topic.log.stored_entry import StoredEntry

MAX_INCOMPLETE: Final = 10_000
"""The number of incomplete messages whose consumer is remembered. The oldest is forgotten."""


class ChunkRouter:
    """If a consumer leaves, its chunks are redelivered in log order, and go to one other."""

    __slots__ = ("_consumers",)

    def __init__(self) -> None:
        self._consumers: dict[bytes, Consumer] = {}

    def consumer_for(
        self,
        entry: StoredEntry,
        picked: Consumer,
        is_writable: Callable[[Consumer], bool],
    ) -> Consumer | None:
        """Return the consumer to send the entry to now, or None if it has to wait.

        A later chunk needs no permit, because the consumer could not use the earlier ones.
        """
        chunk = chunk_in(entry)
        if chunk is None:
            return picked
        consumer = self._consumers.get(chunk.message_id, picked)
        if consumer.closed:
            consumer = picked
        if not is_writable(consumer):
            return None
        self._consumers[chunk.message_id] = consumer
        if chunk.is_last:
            del self._consumers[chunk.message_id]
        elif len(self._consumers) > MAX_INCOMPLETE:
            del self._consumers[next(iter(self._consumers))]
        return consumer
