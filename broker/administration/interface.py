"""The port through which administration reaches topics, wherever they are served.

Brokers implement it (`broker.administration`); the gRPC service, and any other interface, calls it.
Topics are named as users name them. For a partitioned topic a call applies to all partitions, and
numbers are sums. A topic that does not exist raises TopicNotFound and is not created.

Any call may raise ConnectionFailed or OperationTimeout: no owner was found in time, or it is
unknown whether it did the work. `magnetar.admin` has the values, which clients use too. Clients of
the gRPC service also match this port.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from magnetar.admin.schedule_values import ScheduleOutcome, SchedulePage
from magnetar.admin.topic_values import (
    PeekedMessages,
    SpaceReport,
    StoredMessage,
    SubscriptionStats,
    TopicInfo,
    TopicPage,
    TopicStats,
    Where,
)
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId


class TopicOperations(Protocol):
    """Topics as a whole."""

    async def create(
        self, topic: str, partitions: int = 0, properties: Mapping[str, str] | None = None
    ) -> TopicInfo:
        """Raises ResourceExists, and ResourceNotFound without its namespace."""

    async def grow(self, topic: str, partitions: int) -> TopicInfo:
        """Add partitions. Raises InvalidArgument for fewer partitions than there are, and for a
        topic without partitions."""

    async def list(
        self, namespace: str, pattern: str = "", *, page_size: int = 0, page: str = ""
    ) -> TopicPage:
        """Topics by name, including those that are in a broker's memory only. `pattern` is a glob
        for the last part of the name. Raises ResourceNotFound."""

    async def get(self, topic: str) -> TopicInfo:
        """The topic's data in the metadata; loads nothing."""

    async def stats(self, topic: str) -> TopicStats:
        """The statistics of its owner."""

    async def terminate(self, topic: str) -> tuple[MessageId, ...]:
        """Take no more messages, permanently; returns the last message of each partition that has
        one."""

    async def truncate(self, topic: str) -> int:
        """Delete all current messages; returns how many."""

    async def unload(self, topic: str) -> None:
        """Have the owner close it; it is loaded anew when it is used. Raises NotSupported for one
        that is only in memory, which would lose its messages."""

    async def delete(self, topic: str, force: bool = False) -> None:
        """Delete it with its messages and policies. Raises ResourceInUse while it has subscriptions
        or connected producers or readers, unless `force`."""

    async def why_space(self, topic: str) -> SpaceReport:
        """Why its ledgers are kept."""


class SubscriptionOperations(Protocol):
    """Subscriptions of a topic.

    One that does not exist raises SubscriptionNotFound. `member` selects a member of a broadcast
    group; without it a call applies to all members.
    """

    async def create(self, topic: str, subscription: str, start: Where) -> None:
        """Raises ResourceExists, InvalidArgument for a message of another topic."""

    async def list(self, topic: str) -> tuple[str, ...]:
        """Names, sorted."""

    async def stats(
        self, topic: str, subscription: str, *, member: str = ""
    ) -> SubscriptionStats:
        """The statistics of the topic's owner."""

    async def delete(
        self, topic: str, subscription: str, force: bool = False, *, member: str = ""
    ) -> None:
        """Delete it. Raises ResourceInUse while consumers are connected; `force` disconnects
        them."""

    async def seek(
        self, topic: str, subscription: str, where: Where, *, member: str = ""
    ) -> None:
        """Continue from this position; connected consumers stay."""

    async def skip(
        self, topic: str, subscription: str, messages: int, *, member: str = ""
    ) -> int:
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
        self, topic: str, subscription: str, max_messages: int = 1, *, member: str = "",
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
        self, topic: str, *, from_ms: int = 0, until_ms: int = 0, page_size: int = 0,
        page: str = "",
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


class TopicAdministration(Protocol):
    """Everything that can be done with topics."""

    @property
    def topics(self) -> TopicOperations: ...

    @property
    def subscriptions(self) -> SubscriptionOperations: ...

    @property
    def messages(self) -> MessageOperations: ...

    @property
    def schedule(self) -> ScheduleOperations: ...
