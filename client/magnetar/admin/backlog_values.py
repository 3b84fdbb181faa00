"""The list of subscriptions by backlog."""

from __future__ import annotations

from dataclasses import dataclass, field

from magnetar.admin.pages import PageInfo


@dataclass(frozen=True, slots=True)
class SubscriptionBacklog:
    """The backlog of a subscription, summed over the partitions in which it has one.

    Attributes:
        topic: The topic's full name.
        subscription: The subscription's name.
        member: The member of a broadcast group, or "".
        backlog_messages: The messages that are not acknowledged yet.
        unacknowledged_messages: Those of them that consumers have received.
        consumers: The most consumers that one of these partitions has.
        loaded: Whether a broker has loaded one of them. If not, the figures date from the unload.
    """

    topic: str
    subscription: str
    member: str = ""
    backlog_messages: int = 0
    unacknowledged_messages: int = 0
    consumers: int = 0
    loaded: bool = False


@dataclass(frozen=True, slots=True)
class BacklogList:
    """One page of the subscriptions that have a backlog.

    Attributes:
        subscriptions: The rows.
        page: The number of matching rows, and why some may be missing.
    """

    subscriptions: tuple[SubscriptionBacklog, ...] = ()
    page: PageInfo = field(default_factory=PageInfo)
