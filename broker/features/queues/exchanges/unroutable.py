"""Counts the messages that reached no queue at this broker, per exchange."""

from dataclasses import dataclass, field
from typing import Final

from broker.features.queues.routing.message import Message, properties_of

MAX_EXCHANGES: Final = 1_000
"""With more exchanges, the one whose last unroutable message is the oldest is forgotten."""
MAX_KEYS: Final = 5
MAX_PROPERTIES_BYTES: Final = 4 << 10
"""Larger properties are not kept."""


@dataclass(slots=True)
class Unrouted:
    """The unroutable messages of one exchange."""

    messages: int = 0
    returned_messages: int = 0
    last_time_ms: int = 0
    samples: dict[str, Message] = field(default_factory=dict)
    """The last message, without its body, of each of the last routing keys. The newest is last."""


class UnroutableLog:
    """The unroutable messages since the broker started, by namespace and exchange."""

    def __init__(self) -> None:
        self.by_exchange: dict[tuple[str, str], Unrouted] = {}

    def add(self, namespace: str, message: Message, now_ms: int, *, is_returned: bool) -> None:
        """Count a message. It `is_returned` if its publisher is told that it has no queue."""
        known, key = self.by_exchange, (namespace, message.exchange)
        entry = known[key] = known.pop(key) if key in known else Unrouted()
        entry.messages += 1
        entry.returned_messages += is_returned
        entry.last_time_ms = now_ms
        entry.samples.pop(message.routing_key, None)
        entry.samples[message.routing_key] = sample_of(message)
        if len(entry.samples) > MAX_KEYS:
            del entry.samples[next(iter(entry.samples))]
        if len(known) > MAX_EXCHANGES:
            del known[next(iter(known))]


def sample_of(message: Message) -> Message:
    """Return a small copy of a message, with which its route can be tested again."""
    is_small = message.properties.size_bytes <= MAX_PROPERTIES_BYTES
    properties = message.properties if is_small else properties_of({})
    return message._replace(properties=properties, body=b"")
