"""Divides `mqtt.retained_bytes` among its uses, and refuses the messages that do not fit."""

from collections import Counter
from typing import Final, NamedTuple

from broker.api.refusal import Refusal
from broker.features.mqtt.context import MqttContext
from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.reasons import ReasonCode
from broker.features.mqtt.retained.keys import key_of
from broker.features.mqtt.retained.runs import BLOCK_BYTES
from broker.features.mqtt.retained.table import RetainedTable, index_bytes

MAX_FLUSH_BYTES: Final = 4 << 20
"""Bounds the time for a snapshot of the recent changes, however high the setting is."""
MIN_RECENT_BYTES: Final = 64 << 10
MIN_BLOCK_BYTES: Final = 32


class Shares(NamedTuple):
    """The parts of `mqtt.retained_bytes`."""

    index_bytes: int
    cache_bytes: int
    flush_bytes: int
    """From this size on, the recent changes are written as a run."""
    recent_bytes: int
    """Routing pauses when the recent changes reach this size. Those being written do not count."""
    block_bytes: int

    @classmethod
    def of(cls, limit_bytes: int) -> Shares:
        flush_bytes = max(min(limit_bytes // 16, MAX_FLUSH_BYTES), 1)
        return cls(
            limit_bytes * 5 // 8,
            limit_bytes // 8,
            flush_bytes,
            max(2 * flush_bytes, MIN_RECENT_BYTES),
            max(min(limit_bytes // 256, BLOCK_BYTES), MIN_BLOCK_BYTES),
        )


class RetainedLimit:
    """Counts the retained messages together with those that are on their way into the log."""

    def __init__(self, table: RetainedTable, context: MqttContext) -> None:
        self._table = table
        self._limit_bytes = context.limits.retained_bytes
        self._index_bytes = Shares.of(self._limit_bytes).index_bytes
        self._reserved: Counter[str] = Counter()
        self._reserved_bytes = 0

    def growth_bytes(self, message: Message) -> int:
        """Return the memory that a message adds."""
        if not (message.retain and message.payload):
            return 0
        key = key_of(message.topic)
        used_bytes = self._reserved[message.topic] + index_bytes(key, self._table.size_of(key))
        return max(index_bytes(key, message.ByteSize()) - used_bytes, 0)

    def reserve(self, topic: str, size_bytes: int) -> None:
        """Reserve memory until a message is routed. A negative size releases it."""
        self._reserved_bytes += size_bytes
        self._reserved[topic] += size_bytes
        if not self._reserved[topic]:
            del self._reserved[topic]

    def refusal(self, message: Message) -> Refusal | None:
        """Return an error if a message is to be retained and does not fit."""
        if not (message.retain and message.payload):
            return None
        table, key, size_bytes = self._table, key_of(message.topic), message.ByteSize()
        free_bytes = max(self._index_bytes - table.index_bytes - self._reserved_bytes, 0)
        if len(message.payload) <= self._limit_bytes and (
            index_bytes(key, size_bytes) <= free_bytes or self.growth_bytes(message) <= free_bytes
        ):
            return None
        return Refusal(
            ReasonCode.QUOTA_EXCEEDED,
            f"limit of retained messages reached ({self._limit_bytes:,} bytes of memory per topic;"
            " setting mqtt.retained_bytes); remove some with empty messages",
        )
