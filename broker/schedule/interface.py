"""The operations that a topic's schedule offers to operators and the SDK."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from magnetar.entry import SchedulePlace


class ScheduleResult(Enum):
    """The outcome of cancelling or moving a message. All but UNKNOWN are definite."""

    CANCELLED = "cancelled"
    """The message will not be delivered; it was cancelled now or earlier."""
    MOVED = "moved"
    """The message will be delivered only at the new time."""
    DELIVERED = "delivered"
    """The message is already in the topic's log."""
    UNKNOWN = "unknown"
    """The message never existed, or its ledger was deleted after delivery or cancellation. A later
    owner may answer differently: a broker that was replaced without noticing misses newer
    messages."""


@dataclass(frozen=True, slots=True)
class ScheduledMessage:
    """A pending message. Times are milliseconds since the epoch."""

    place: SchedulePlace
    deliver_at_ms: int
    producer_name: str
    sequence_id: int
    publish_time_ms: int
    size_bytes: int
    key: str | None


@dataclass(frozen=True, slots=True)
class SchedulePage:
    """Messages in delivery order. `cursor` leads to the next page, and is empty on the last."""

    messages: tuple[ScheduledMessage, ...]
    cursor: str
