"""Result types of the calls on Kafka's consumer groups and share groups.

The field names must match those in `admin.proto`, because the `codec` module copies fields by name.
"""

from dataclasses import dataclass

from magnetar.admin.pages import PageInfo


@dataclass(frozen=True, slots=True)
class GroupSummary:
    """A row of the list of groups. Its lag is that of the commits of about a second ago.

    Attributes:
        namespace: The group's namespace, as tenant/namespace.
        name: The group's name, which is `group.id` in Kafka's clients.
        type: `"classic"`, `"consumer"` for `group.protocol=consumer`, or `"share"`. A consumer
            group without members counts as classic.
        state: `"stable"`, `"rebalancing"`, or `"empty"` without members.
        members: The number of members.
        topics: The topics that it subscribes to or has offsets in, by name in the namespace.
        lag: The number of messages after its offsets.
        is_lag_complete: False if the lag in some partitions is unknown. `get` finds it.
        is_lag_upper_bound: As in `GroupPartition`, for any partition.
    """

    namespace: str
    name: str
    type: str
    state: str
    members: int = 0
    topics: tuple[str, ...] = ()
    lag: int = 0
    is_lag_complete: bool = True
    is_lag_upper_bound: bool = False


@dataclass(frozen=True, slots=True)
class GroupList:
    """One page of the list of groups.

    Attributes:
        groups: The rows of the page.
        page: The size of the whole list, and the brokers that are missing from it.
    """

    groups: tuple[GroupSummary, ...]
    page: PageInfo


@dataclass(frozen=True, slots=True)
class TopicAssignment:
    """A topic that a member subscribes to.

    Attributes:
        topic: The topic's name in the namespace.
        partitions: The partitions that are assigned to the member. There may be none.
    """

    topic: str
    partitions: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A member of a group.

    Attributes:
        member_id: The id that the group knows it by.
        instance_id: The `group.instance.id` of a static member, or empty.
        client_id: Its `client.id`.
        address: The host that it has connected from.
        user: The role that it has logged in as. Empty if that is unknown, or if the caller is no
            administrator of the tenant.
        assignment: Its topics.
    """

    member_id: str
    instance_id: str = ""
    client_id: str = ""
    address: str = ""
    user: str = ""
    assignment: tuple[TopicAssignment, ...] = ()


@dataclass(frozen=True, slots=True)
class Rebalance:
    """An event that has made a consumer group rebalance.

    Attributes:
        time_ms: When it happened, in milliseconds since the epoch.
        cause: What the member did: `"joined"`, `"left"`, `"rejoined"`, `"subscription_changed"`,
            `"session_timeout"`, or `"poll_timeout"` if it exceeded `max.poll.interval.ms`.
        reason: The cause in words, with the member as their subject.
        member_id: The member's id.
        client_id: Its `client.id`.
        address: The host that it has connected from.
        member_age_ms: How long it had been a member, or 0 if that is unknown.
        poll_interval_ms: Its `max.poll.interval.ms`.
    """

    time_ms: int
    cause: str
    reason: str
    member_id: str
    client_id: str = ""
    address: str = ""
    member_age_ms: int = 0
    poll_interval_ms: int = 0


@dataclass(frozen=True, slots=True)
class GroupPartition:
    """A group's position in one partition. A topic without partitions counts as partition 0.

    Attributes:
        topic: The topic's name in the namespace.
        partition: The partition's index.
        offset: The committed offset, or for a share group the first unacknowledged one. None if
            the group has none here.
        end_offset: The offset that the next message will get. None if `problem` is set.
        lag: The number of stored messages that the group has yet to consume. Without an offset, it
            counts from where a member began to read, and is None if none has.
        oldest_ms: When the oldest of them was stored, in milliseconds since the epoch, or 0.
        committed_ms: When the offset was committed, or 0. Share groups have no such time.
        member_ids: The members that the partition is assigned to. If empty, no member reads it.
        problem: Why the partition's broker gave no figures, or empty.
        is_lag_upper_bound: Whether the group may get fewer messages, because it has no offset or
            because of compaction.
    """

    topic: str
    partition: int
    offset: int | None = None
    end_offset: int | None = None
    lag: int | None = None
    oldest_ms: int = 0
    committed_ms: int = 0
    member_ids: tuple[str, ...] = ()
    problem: str = ""
    is_lag_upper_bound: bool = False


@dataclass(frozen=True, slots=True)
class GroupDetails:
    """A group with its members and offsets, in the topics that the caller may describe.

    Attributes:
        namespace: The group's namespace, as tenant/namespace.
        name: The group's name.
        type: As in `GroupSummary`.
        state: As in `GroupSummary`.
        assignor: The strategy that assigns the partitions, or empty.
        coordinator: The id of the broker that coordinates the group.
        lag: The sum of the known lags of the partitions.
        committed_ms: The time of the last commit, in milliseconds since the epoch, or 0.
        members: The members.
        partitions: All partitions of the topics that it subscribes to or has offsets in.
        missing_topics: The topics that members subscribe to, and that do not exist.
        rebalances: Up to 100 events since the coordinator was loaded, newest first.
    """

    namespace: str
    name: str
    type: str
    state: str
    assignor: str = ""
    coordinator: str = ""
    lag: int = 0
    committed_ms: int = 0
    members: tuple[GroupMember, ...] = ()
    partitions: tuple[GroupPartition, ...] = ()
    missing_topics: tuple[str, ...] = ()
    rebalances: tuple[Rebalance, ...] = ()


@dataclass(frozen=True, slots=True)
class OffsetChange:
    """What a reset does in one partition.

    Attributes:
        topic: The topic's name in the namespace.
        partition: The partition's index.
        topic_created_ms: The topic's creation time. The change applies to no later topic.
        old_offset: The group's offset before the reset, or None if it has none.
        new_offset: Its offset after the reset.
        skipped_messages: The number of messages that the group will not get. Without an old offset,
            these are all stored messages before the new one.
        repeated_messages: The number of messages that it gets again.
        lag: Its lag after the reset.
    """

    topic: str
    partition: int
    topic_created_ms: int
    old_offset: int | None
    new_offset: int
    skipped_messages: int = 0
    repeated_messages: int = 0
    lag: int = 0


@dataclass(frozen=True, slots=True)
class OffsetReset:
    """The preview of a reset, which `Groups.reset` applies.

    Attributes:
        namespace: The group's namespace, as tenant/namespace.
        group: The group's name.
        changes: The change in each partition.
        is_upper_bound: Whether the counts of messages may be too high, as in `GroupPartition`.
    """

    namespace: str
    group: str
    changes: tuple[OffsetChange, ...]
    is_upper_bound: bool = False

    @property
    def skipped_messages(self) -> int:
        """The number of messages that the group will not get, in all partitions."""
        return sum(one.skipped_messages for one in self.changes)

    @property
    def repeated_messages(self) -> int:
        """The number of messages that the group gets again, in all partitions."""
        return sum(one.repeated_messages for one in self.changes)
