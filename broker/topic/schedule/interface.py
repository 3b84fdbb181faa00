"""The results of cancelling, rescheduling and listing delayed messages."""

from dataclasses import dataclass
from enum import Enum

from magnetar.entry import SchedulePlace


class ScheduleResult(Enum):
    """The result of cancelling or rescheduling a message. Every result except UNKNOWN is final."""

    CANCELLED = "cancelled"
    """The message was cancelled, now or earlier, and will not be delivered."""
    MOVED = "moved"
    """The message will be delivered only at the new time."""
    DELIVERED = "delivered"
    """The message is already in the topic's log."""
    UNKNOWN = "unknown"
    """The message never existed, or its ledger was deleted after delivery or cancellation.

    A retry may give a different result. The answering broker may have lost the topic without
    noticing, and then does not know the messages that the new owner has stored.
    """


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
    schedule_key: str | None = None


@dataclass(frozen=True, slots=True)
class SchedulePage:
    """One page of pending messages, in delivery order.

    Pass `cursor` in the next request to get the next page. On the last page, `cursor` is empty.
    """

    messages: tuple[ScheduledMessage, ...]
    cursor: str
