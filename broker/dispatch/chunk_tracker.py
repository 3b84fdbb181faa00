"""Remembers the chunks that a subscription has read, so that their messages stay whole.

A producer that reconnects can store a chunk twice, and Pulsar's clients then discard its message.
A cumulative acknowledgement can cover the first chunks of a message that has not ended yet.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from broker.log.chunk_positions import chunk_in
from broker.log.stored_entry import StoredEntry

MAX_MESSAGES: Final = 1_000
"""The number of chunked messages that are remembered. The oldest is forgotten."""
MAX_CHUNKS: Final = 1_000
"""The number of chunks that are remembered per message."""
ABANDONED_MS: Final = 3_600_000
"""How far the log must have continued after a chunk for its producer to count as dead."""


@dataclass(slots=True)
class _Message:
    ordinals: dict[tuple[int, int], int] = field(default_factory=dict)
    """The ordinal of each chunk, by its number and its checksum."""
    last_ordinal: int | None = None
    append_time_ms: int = 0


class ChunkTracker:
    __slots__ = ("_messages", "read_until_ms")

    def __init__(self) -> None:
        self._messages: dict[tuple[bytes, int], _Message] = {}
        self.read_until_ms = 0
        """The append time of the entry that was read last."""

    def is_repeat(self, entry: StoredEntry, is_acknowledged: Callable[[int], bool] | None) -> bool:
        """Record an entry, and return whether it repeats a chunk that makes it unnecessary.

        `is_acknowledged` takes an ordinal. It is None for a reader, which must get a topic's last
        entry to know that it has reached the end.
        """
        chunk, ordinal = chunk_in(entry), entry.first_ordinal
        if chunk is None:
            return False
        key = (chunk.message_id, chunk.metadata.publish_time_ms)
        message = self._messages.get(key)
        # A copy, which has no checksum here, begins its message again when it is redriven.
        if message is None or (not chunk.checksum and not chunk.number and message.last_ordinal):
            message = self._messages[key] = _Message()
            if len(self._messages) > MAX_MESSAGES:
                del self._messages[next(iter(self._messages))]
        earlier = message.ordinals.get((chunk.number, chunk.checksum), ordinal)
        if earlier < ordinal and chunk.checksum:
            if is_acknowledged is None:
                return not chunk.is_last
            if message.last_ordinal is not None or not is_acknowledged(earlier):
                return True
        if len(message.ordinals) < MAX_CHUNKS:
            message.ordinals[chunk.number, chunk.checksum] = ordinal
        message.append_time_ms = entry.append_time_ms
        if chunk.is_last:
            message.last_ordinal = ordinal
        return False

    def needed_before(self, floor: int) -> list[int]:
        """Return the ordinals below `floor` of the chunks whose message ends at or after it."""
        return sorted(
            ordinal
            for one in self._messages.values()
            if (
                self.read_until_ms - one.append_time_ms < ABANDONED_MS
                if one.last_ordinal is None
                else one.last_ordinal >= floor
            )
            for ordinal in one.ordinals.values()
            if ordinal < floor
        )
