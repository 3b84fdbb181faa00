"""The read-only calls between brokers about groups, and their results."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from magnetar.abridge import quoted
from magnetar.admin.topic_values import GroupStats
from magnetar.errors import InvalidArgument

EARLIEST: Final = "earliest"
LATEST: Final = "latest"
TIME: Final = "time"
OFFSET: Final = "offset"
SHIFT: Final = "shift"


@dataclass(frozen=True, slots=True)
class ResetTarget:
    """Where a reset moves a group, and in which partitions. Raises InvalidArgument."""

    to: str
    value: int | None = None
    topic: str = ""
    partition: int | None = None

    def __post_init__(self) -> None:
        if self.to not in (EARLIEST, LATEST, TIME, OFFSET, SHIFT):
            raise InvalidArgument(
                f"cannot reset to {quoted(self.to)}; use earliest, latest, time, offset or shift"
            )
        if (self.value is None) != (self.to in (EARLIEST, LATEST)):
            wanted = "needs a value" if self.value is None else "takes no value"
            raise InvalidArgument(f"a reset to {self.to!r} {wanted}")
        if self.to != SHIFT and (self.value or 0) < 0:
            raise InvalidArgument(f"invalid {self.to} {self.value}; use 0 or more")
        if self.partition is not None and not self.topic:
            raise InvalidArgument(f"partition {self.partition} has no topic; name its topic too")


@dataclass(frozen=True, slots=True)
class OffsetQuery:
    """Asks a partition about a group. The partition itself knows the offset of a share group."""

    group: str
    is_share: bool = False
    offset: int | None = None
    target: ResetTarget | None = None


@dataclass(frozen=True, slots=True)
class OffsetPlace:
    """A group's position in a partition, and the one that the query's target would give it."""

    end_offset: int = 0
    offset: int | None = None
    lag: int | None = None
    """If the group has never read here, it is None, or with a target, all stored messages."""
    oldest_ms: int = 0
    new_offset: int = 0
    new_lag: int = 0
    is_upper_bound: bool = False


class GroupRow(NamedTuple):
    """What a coordinator knows about a group."""

    name: str
    type: str
    state: str
    members: int
    topics: Sequence[str]
    topics_created_ms: Sequence[int]
    """For each topic, the latest creation time that the group's offsets fit. 0 if any does."""
    partitions: int = 0
    """The number of partitions that know a consumer group without members, or else 0."""


class CoordinatorGroups(NamedTuple):
    topic: str
    loaded: bool
    groups: list[GroupRow]


class CoordinatedGroups(NamedTuple):
    coordinators: list[CoordinatorGroups]
    problem: str = ""
    """Why some coordinators are missing, if any are."""


class PartitionLags(NamedTuple):
    """The lags above 0 in one partition, by the name of the group or subscription."""

    topic: str
    loaded: bool
    is_complete: bool
    groups: dict[str, int]
    subscriptions: dict[str, int]
    upper_bounds: Sequence[str] = ()
    """The groups and subscriptions whose lag may be too high."""


@dataclass(frozen=True, slots=True)
class TopicGroups:
    """The consumer groups that subscribe to a topic or have offsets in it, without backlogs."""

    topic: str
    groups: tuple[GroupStats, ...]


class GroupInspection(Protocol):
    """What one broker can tell about groups. Only `locate` loads a topic.

    A `prefix` is "", `TENANT/` or `TENANT/NAMESPACE/`. Results hold only what the caller may see.
    """

    async def coordinated(self, prefix: str) -> CoordinatedGroups:
        """List the groups of the loaded coordinators, and of the broker's share of the others."""

    async def lags(self, prefix: str, with_subscriptions: bool) -> list[PartitionLags]:
        """List the lags in the loaded partitions, and in the broker's share of the others."""

    async def of_topics(self, topics: Sequence[str]) -> list[TopicGroups]:
        """List the groups of the loaded coordinators that use these topics."""

    async def locate(self, topic: str, query: OffsetQuery) -> OffsetPlace:
        """Find a group's position at a partition's owner. Raises NotOwner at any other broker."""
