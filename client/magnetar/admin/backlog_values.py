"""The list of subscriptions by backlog, and the analysis and the previews of one backlog."""

from dataclasses import dataclass, field

from magnetar.admin.pages import PageInfo
from magnetar.admin.topic_values import Lag
from magnetar.message_id import MessageId


@dataclass(frozen=True, slots=True)
class SubscriptionBacklog:
    """The backlog of a subscription, queue or Kafka group, summed over the partitions.

    Attributes:
        topic: The topic's full name.
        subscription: The name of the subscription or group.
        member: The member of a broadcast group, or "".
        backlog_messages: The messages that are not acknowledged yet.
        unacknowledged_messages: Those of them that consumers have received.
        consumers: The most consumers that one of these partitions has.
        loaded: Whether a broker has loaded one of them. If not, the figures date from the unload.
        kind: `"subscription"`, which includes queues, or `"group"`.
        queue: The name of the queue that the subscription is, or "".
        lag: The backlog's age and rates.
    """

    topic: str
    subscription: str
    member: str = ""
    backlog_messages: int = 0
    unacknowledged_messages: int = 0
    consumers: int = 0
    loaded: bool = False
    kind: str = "subscription"
    queue: str = ""
    lag: Lag | None = None


@dataclass(frozen=True, slots=True)
class BacklogList:
    """One page of the subscriptions that have a backlog.

    Attributes:
        subscriptions: The rows.
        page: The number of matching rows, and why some may be missing.
    """

    subscriptions: tuple[SubscriptionBacklog, ...] = ()
    page: PageInfo = field(default_factory=PageInfo)


@dataclass(frozen=True, slots=True)
class BacklogAnalysis:
    """What a broker has counted by reading a subscription's backlog in one partition.

    Attributes:
        entries: The entries (batches) that have an unacknowledged message.
        messages: Their unacknowledged messages, without those of aborted transactions.
        accepted_entries: The entries in which the subscription's filter accepts such a message.
        accepted_messages: The messages that the filter accepts.
        scheduled_messages: The delayed messages that are not due yet. 0 unless `is_complete`.
        first_id: The first counted entry, or None.
        last_id: The last counted entry, or None. At a limit, it is the last entry that was read.
        is_complete: False if the broker reached a limit before the end of the backlog.
    """

    entries: int = 0
    messages: int = 0
    accepted_entries: int = 0
    accepted_messages: int = 0
    scheduled_messages: int = 0
    first_id: MessageId | None = None
    last_id: MessageId | None = None
    is_complete: bool = False


@dataclass(frozen=True, slots=True)
class DiscardPreview:
    """What a change of a backlog would do now, summed over partitions and broadcast members.

    Attributes:
        skipped_messages: The unacknowledged messages that would never be delivered.
        repeated_messages: The acknowledged messages that a seek would deliver again.
        is_upper_bound: Whether both numbers may include messages that consumers do not get, because
            of a filter or of compaction.
    """

    skipped_messages: int = 0
    repeated_messages: int = 0
    is_upper_bound: bool = False
