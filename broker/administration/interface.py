"""The port through which administration reaches topics, wherever they are served.

Brokers implement it (`broker.administration`); the gRPC service, and any other interface, calls it.
Topics are named as users name them. For a partitioned topic a call applies to all partitions, and
numbers are sums. A topic that does not exist raises TopicNotFound and is not created.

Any call may raise ConnectionFailed or OperationTimeout: no owner was found in time, or it is
unknown whether it did the work. `magnetar.admin` has the values, which clients use too. Clients of
the gRPC service also match this port.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from magnetar.admin.schedule_values import ScheduleOutcome, SchedulePage
from magnetar.admin.topic_values import PeekedMessages, StoredMessage, SubscriptionStats, Where
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId


class SubscriptionOperations(Protocol):
    """Subscriptions of a topic.

    One that does not exist raises SubscriptionNotFound. `member` selects a member of a broadcast
    group; without it a call applies to all members.
    """

    async def create(self, topic: str, subscription: str, start: Where) -> None:
        """Raises ResourceExists, InvalidArgument for a message of another topic."""

    async def list(self, topic: str) -> tuple[str, ...]:
        """Names, sorted."""

    async def stats(self, topic: str, subscription: str, *, member: str = "") -> SubscriptionStats:
        """The statistics of the topic's owner."""

    async def delete(
        self, topic: str, subscription: str, force: bool = False, *, member: str = ""
    ) -> None:
        """Delete it. Raises ResourceInUse while consumers are connected; `force` disconnects
        them."""

    async def seek(self, topic: str, subscription: str, where: Where, *, member: str = "") -> None:
        """Continue from this position; connected consumers stay."""

    async def skip(self, topic: str, subscription: str, messages: int, *, member: str = "") -> int:
        """Acknowledge this many next messages of each partition without consuming them; returns how
        many."""

    async def replicate(self, topic: str, subscription: str) -> None:
        """Share its acknowledgements with the topic's other clusters from now on."""

    async def clear_backlog(self, topic: str, subscription: str, *, member: str = "") -> int:
        """Acknowledge all current messages without consuming them; returns how many."""

    async def expire(
        self, topic: str, subscription: str, older_than_ms: int, *, member: str = ""
    ) -> int:
        """Acknowledge, without consuming, messages stored longer ago than this; returns how
        many."""

    async def peek(
        self,
        topic: str,
        subscription: str,
        max_messages: int = 1,
        *,
        member: str = "",
        after: Sequence[MessageId] = (),
    ) -> PeekedMessages:
        """The next unacknowledged messages, in each partition those `after` the id given for it;
        none is consumed."""


class MessageOperations(Protocol):
    """Messages by id."""

    async def get(self, topic: str, message_id: MessageId) -> StoredMessage:
        """Raises MessageNotFound, InvalidArgument for the id of another topic's message."""

    async def first_ids(self, topic: str, from_ms: int) -> tuple[MessageId, ...]:
        """The first message of each partition stored at or after a time, where there is one."""

    async def last_ids(self, topic: str) -> tuple[MessageId, ...]:
        """The newest message of each partition that has one."""


class ScheduleOperations(Protocol):
    """Delayed messages."""

    async def list(
        self, topic: str, *, from_ms: int = 0, until_ms: int = 0, page_size: int = 0, page: str = ""
    ) -> SchedulePage:
        """By time, those due from `from_ms` on and before `until_ms` (0: no end)."""

    async def count(self, topic: str) -> int:
        """The number of waiting messages."""

    async def cancel(self, topic: str, scheduled_id: ScheduledId) -> ScheduleOutcome:
        """Cancel the message."""

    async def move(
        self, topic: str, scheduled_id: ScheduledId, deliver_at_ms: int
    ) -> ScheduleOutcome:
        """Deliver it at this time instead."""
