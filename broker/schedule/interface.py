"""The operations that a topic's schedule offers to operators and the SDK."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from magnetar.entry import SchedulePlace


class ScheduleAnswer(Enum):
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


class ScheduleAdministration(Protocol):
    """A loaded topic's schedule. Every method may raise NotOwner once the topic is closing."""

    @property
    def count(self) -> int:
        """Number of pending messages, in constant time."""

    @property
    def next_due_ms(self) -> int | None:
        """When the first pending message is due, if there is one."""

    async def cancel(self, places: Sequence[SchedulePlace]) -> list[ScheduleAnswer]:
        """Cancel messages. Returns CANCELLED, DELIVERED or UNKNOWN for each, once that is
        durable."""

    async def move(self, place: SchedulePlace, deliver_at_ms: int) -> ScheduleAnswer:
        """Change a message's delivery time. Returns once the outcome is durable. Raises
        InvalidArgument for an invalid time."""

    async def list(
        self, *, from_ms: int = 0, until_ms: int | None = None, limit: int = 100,
        cursor: str = "",
    ) -> SchedulePage:
        """Up to `limit` messages due from `from_ms` to just before `until_ms`. A `cursor` continues
        an earlier page; an invalid one raises InvalidArgument."""
