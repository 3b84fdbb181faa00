"""The requests and responses of consumer groups, whose members divide partitions among them."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from enum import Enum, IntEnum
from itertools import batched
from typing import Final, NamedTuple

from broker.topic.state.skip_history import Cause, PassedRanges
from magnetar.errors import MagnetarError

NO_GENERATION: Final = -1
NO_OFFSET: Final = -1
JOINING, LEAVING, PAUSING = 0, -1, -2
"""The special epochs of a heartbeat. A static member pauses, and keeps its partitions."""
CONSUMER: Final = "consumer"
"""The protocol type of groups that consume."""

Partition = tuple[bytes, int]
"""A topic's id, and a partition's index."""


def client_of(host: str, client_id: str) -> str:
    """Return what identifies a member in its requests to partitions, which name no group."""
    return f"{host} {client_id[:200]}"


class Problem(Enum):
    """The reasons why a group refuses a request. A member reacts to each in its own way."""

    INVALID_NAME = "the group's name is empty or too long"
    NOT_FOUND = "the group does not exist"
    NOT_EMPTY = "the group has members"
    TOO_LARGE = "the group or its coordinator has reached a limit of the settings groups.*"
    INVALID_SESSION_TIMEOUT = "the session timeout is outside the settings groups.*"
    INCONSISTENT_PROTOCOL = "the member shares no protocol with the others"
    MEMBER_ID_REQUIRED = "the member must join again with the id that it was given"
    UNKNOWN_MEMBER = "the group has no such member"
    FENCED_INSTANCE = "a newer member has the same instance id"
    ILLEGAL_GENERATION = "the group has another generation"
    REBALANCING = "the group is rebalancing, and the member must join again"
    OTHER_KIND = (
        "the group has classic members that cannot be converted, because they need their own"
        " assignor; stop them first"
    )
    SHARED = "the group is a share group; use another group.id"
    NOT_SHARED = "the group is a consumer group, not a share group; use another group.id"
    FENCED_EPOCH = "the member's epoch is wrong, and it must join again"
    STALE_EPOCH = "the member's epoch is not the current one"
    UNRELEASED_INSTANCE = "another member with this instance id has not left"
    UNSUPPORTED_ASSIGNOR = "the assignor must be uniform or range"


class GroupError(MagnetarError):
    """A group has refused a request. `member_id` is set for MEMBER_ID_REQUIRED."""

    def __init__(self, problem: Problem, member_id: str = "") -> None:
        super().__init__(problem.value)
        self.problem = problem
        self.member_id = member_id


class GroupState(Enum):
    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    """The group waits for its members to join."""
    COMPLETING = "CompletingRebalance"
    """The group waits for its leader's assignments."""
    RECONCILING = "Reconciling"
    """The coordinator has assigned partitions that have not all moved yet."""
    STABLE = "Stable"


class Caller(NamedTuple):
    """The member that sends a request. The default is a client outside the group."""

    member_id: str = ""
    instance_id: str = ""
    generation: int = NO_GENERATION


class MemberInfo(NamedTuple):
    """A member. A static one has an `instance_id`, and restarts without a rebalance."""

    member_id: str
    instance_id: str
    client_id: str
    host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: Mapping[str, bytes]
    """The member's metadata for each protocol, in order of preference."""
    assignment: bytes = b""

    @property
    def size_bytes(self) -> int:
        """An upper bound of the stored size, without the assignment."""
        texts = (self.member_id, self.instance_id, self.client_id, self.host, *self.protocols)
        return sum(len(one.encode()) + 8 for one in texts) + sum(map(len, self.protocols.values()))


class Join(NamedTuple):
    """A request to join. The member's id is empty if it has none yet."""

    member: MemberInfo
    protocol_type: str
    gets_id_first: bool = False
    """Whether a new member gets its id in a refusal, so that a lost response leaves no member."""
    can_skip_assignment: bool = False
    reason: str = ""
    """Why the client joins, in its own words."""


class Joined(NamedTuple):
    generation: int
    protocol_type: str
    protocol: str
    leader: str
    member_id: str
    members: Sequence[MemberInfo] = ()
    """All members, if the response is for the leader."""
    skip_assignment: bool = False


class Synced(NamedTuple):
    protocol_type: str
    protocol: str
    assignment: bytes


class GroupDescription(NamedTuple):
    group: str
    state: GroupState
    protocol_type: str = ""
    protocol: str = ""
    members: Sequence[MemberInfo] = ()


class Wanted(NamedTuple):
    """What a member subscribes to, in a group whose partitions the coordinator assigns."""

    topics: tuple[str, ...] = ()
    pattern: str = ""
    assignor: str = ""


class SubscribedTopic(NamedTuple):
    name: str
    partitions: int


Topics = Mapping[bytes, SubscribedTopic]
"""Topics by their ids."""
FindTopics = Callable[[Collection[str]], Awaitable[Topics]]
"""Returns those of the named topics that exist."""


class ClassicProtocols(NamedTuple):
    """The additional fields of a classic member in a group whose coordinator assigns partitions."""

    session_timeout_ms: int
    protocols: Mapping[str, bytes]


class AssignedMember(NamedTuple):
    """A member of a group whose partitions the coordinator assigns."""

    member_id: str
    instance_id: str
    client_id: str = ""
    host: str = ""
    rebalance_timeout_ms: int = 0
    epoch: int = JOINING
    previous_epoch: int = JOINING
    wanted: Wanted = Wanted()
    topics: Mapping[bytes, SubscribedTopic] = {}
    """The topics that `wanted` matched at the last heartbeat, by id."""
    assigned: frozenset[Partition] = frozenset()
    revoking: frozenset[Partition] = frozenset()
    """The partitions that the member must give up, and that no other may get until then."""
    classic: ClassicProtocols | None = None

    @property
    def size_bytes(self) -> int:
        """The approximate stored size, without the partitions."""
        names = (*self.wanted.topics, *(one.name for one in self.topics.values()))
        texts = (*self[:4], self.wanted.pattern, self.wanted.assignor, *names)
        protocols = self.classic.protocols if self.classic else {}
        size_bytes = sum(len(str(one).encode()) + 24 for one in (*texts, *protocols))
        return size_bytes + sum(map(len, protocols.values()))


class Heartbeat(NamedTuple):
    """A request to join, stay in or leave a group.

    If `rebalance_timeout_ms` is 0 or `owned` is None, that field has not changed.
    """

    member_id: str
    instance_id: str
    epoch: int
    client_id: str
    host: str
    rebalance_timeout_ms: int
    wanted: Wanted
    topics: Topics
    owned: frozenset[Partition] | None
    is_full: bool = False
    """Whether the member has sent every field, as it does after an error."""


class Beat(NamedTuple):
    """The response to a heartbeat. `assigned` is None if the member already has its assignment."""

    member_id: str
    epoch: int
    assigned: frozenset[Partition] | None = None
    is_waiting: bool = False
    """Whether more partitions are meant for the member."""


class AssignedDescription(NamedTuple):
    group: str
    state: GroupState
    epoch: int
    assignor: str
    members: Sequence[tuple[AssignedMember, frozenset[Partition]]]
    """Each member with its target assignment."""


class CommitSource(IntEnum):
    """Where a committed offset comes from. The numbers are stored."""

    CLIENT = 0
    PEER = 1
    """It was translated from what the group has consumed in another cluster."""
    CLIENT_AFTER_PEER = 2
    """A client has committed it, and an earlier one was translated."""


class Commit(NamedTuple):
    """The offset from which a group continues in one partition, or NO_OFFSET for a deletion."""

    partition: str
    """The name of the partition or plain topic in the group's namespace."""
    topic_created_ms: int
    """A commit does not apply to a later topic or partition of the same name."""
    offset: int
    metadata: str = ""
    time_ms: int = 0
    """The coordinator sets it. It never decreases for one group and partition."""
    leader_epoch: int = -1
    """The coordinator only stores this and `metadata`, and returns them to clients."""
    reset_ms: int = 0
    """When a client last moved the offset back. For a deletion, the time as of which it applies."""
    source: CommitSource = CommitSource.CLIENT
    passed: PassedRanges = ()
    """The moves that were not ordinary commits, and that the partition may not know yet."""


class MirroredOffset(NamedTuple):
    """An offset that is sent between a coordinator and a partition.

    The coordinator sends commits. The partition sends proposals, which are offsets that it has
    translated from another cluster. The partition is given by its full name.
    """

    topic: str
    topic_created_ms: int
    group: str
    offset: int
    time_ms: int
    reset_ms: int = 0
    is_translated: bool = False
    replaces: int | None = None
    """Set only in a proposal: the last committed offset that the partition knows.

    `time_ms` is then the time of that commit.
    """
    restored_metadata: str | None = None
    """The commit's metadata. It is set only if the commit is being restored from a backup."""
    assigned_to: str | None = None
    """Set if the group has no commit here: the `client_of` the member that reads the partition."""
    passed: PassedRanges = ()


def passed_of(numbers: Sequence[int]) -> PassedRanges:
    """Return `MirroredOffset.passed` from its flat form on the wire."""
    return tuple((first, end, Cause(x)) for first, end, x in batched(numbers, 3, strict=True))
