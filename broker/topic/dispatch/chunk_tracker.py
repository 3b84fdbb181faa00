"""Remembers the chunks that a subscription has read, so that their messages stay whole.

A producer that reconnects can store a chunk twice, and Pulsar's clients then discard its message.
A cumulative acknowledgement can cover the first chunks of a message that has not ended yet.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from broker.topic.log.chunk_positions import chunk_in
from broker.topic.log.stored_entry import StoredEntry

MAX_CHUNKS: Final = 4_000
"""The number of chunks beyond which some are forgotten, but none that is unacknowledged."""
ABANDONED_MS: Final = 3_600_000
"""How far the log must have continued after a chunk for its producer to count as dead."""


@dataclass(slots=True)
class _Message:
    ordinals: dict[tuple[int, int], int] = field(default_factory=dict)
    """The ordinal of each chunk, by its number and its checksum."""
    last_ordinal: int | None = None
    append_time_ms: int = 0


class ChunkTracker:
    __slots__ = ("_chunks", "_limit", "_messages", "read_until_ms")

    def __init__(self) -> None:
        self._messages: dict[tuple[bytes, int], _Message] = {}
        self._chunks, self._limit = 0, MAX_CHUNKS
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
        if self._chunks > self._limit:
            self._forget(is_acknowledged)
        key = (chunk.message_id, chunk.metadata.publish_time_ms)
        message = self._messages.get(key)
        # A copy, which has no checksum here, begins its message again when it is redriven.
        if message is None or (not chunk.checksum and not chunk.number and message.last_ordinal):
            message = self._messages[key] = _Message()
        earlier = message.ordinals.get((chunk.number, chunk.checksum), ordinal)
        if earlier < ordinal and chunk.checksum:
            if is_acknowledged is None:
                return not chunk.is_last
            if message.last_ordinal is not None or not is_acknowledged(earlier):
                return True
        self._chunks += (chunk.number, chunk.checksum) not in message.ordinals
        message.ordinals[chunk.number, chunk.checksum] = ordinal
        message.append_time_ms = entry.append_time_ms
        if chunk.is_last:
            message.last_ordinal = ordinal
        return False

    def _forget(self, is_acknowledged: Callable[[int], bool] | None) -> None:
        """Forget the oldest chunks that are acknowledged, those of complete messages first."""
        self._chunks = sum(len(one.ordinals) for one in self._messages.values())
        for key, one in sorted(self._messages.items(), key=lambda it: it[1].last_ordinal is None):
            for name, ordinal in [*one.ordinals.items()]:
                is_needed = is_acknowledged is not None and not is_acknowledged(ordinal)
                if self._chunks > MAX_CHUNKS // 2 and not is_needed:
                    del one.ordinals[name]
                    self._chunks -= 1
            if not one.ordinals:
                del self._messages[key]
        self._limit = max(MAX_CHUNKS, 2 * self._chunks)

    def before_last(self) -> Iterator[int]:
        """Yield the ordinals of the chunks that do not end their message."""
        for one in self._messages.values():
            yield from (ordinal for ordinal in one.ordinals.values() if ordinal != one.last_ordinal)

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
