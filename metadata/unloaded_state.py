"""The size and backlogs that a topic writes to its record when it is unloaded.

They are shown to operators, and say when the topic needs maintenance. Older releases keep the field
without updating it, so it is valid only for the epoch that it names.
"""

from collections import Counter
from dataclasses import dataclass
from typing import Annotated, Final, NamedTuple

from magnetar.admin.topic_values import HoldStats
from metadata.activity import NO_ACTIVITY, Activity
from metadata.declarations import AsArray, OpenArray, Sparse, WrittenIf

NEVER: Final = 2**53 - 1
"""In place of a deadline, for a topic that has no work."""

_CONSUMER_KINDS: Final = ("group", "mqtt_session")


class Backlog(NamedTuple):
    subscription: str
    messages: int
    oldest_ms: int
    """When the oldest message was stored. It may be a later time, or 0, if that was not known."""
    is_upper_bound: bool = False


class Deadline(NamedTuple):
    """When a topic next needs maintenance, unless the rules with this digest change first."""

    due_ms: int
    rules: str


type _Counted[T] = Annotated[T, AsArray(is_open=True, sparse_last=True)]
"""A backlog as an array, which has the item `is_upper_bound` only if that is set."""

type _OldestTime = Annotated[int, WrittenIf("oldest_uncompacted_ms", "oldest_compacted_ms")]


@dataclass(frozen=True, slots=True)
class UnloadedState:
    """The size and backlogs of a topic when it was unloaded.

    `backlogs` lists the largest backlogs, and `backlog_messages` is the sum of all.
    """

    epoch: int
    size_bytes: int = 0
    subscriptions: int = 0
    backlog_messages: int = 0
    backlog_bytes: int = 0
    backlogs: tuple[_Counted[Backlog], ...] = ()
    holds: Sparse[tuple[_Counted[HoldStats], ...]] = ()
    """The backlogs that are not those of subscriptions."""
    oldest_uncompacted_ms: _OldestTime = 0
    """The append time of the oldest uncompacted message, or 0 if it is unknown."""
    oldest_compacted_ms: _OldestTime = 0
    totals: Sparse[tuple[OpenArray[tuple[str, int]], ...]] = ()
    """The whole backlog of each kind of consumer other than subscriptions. `holds` may be cut."""
    hold_kinds: Sparse[tuple[str, ...] | None] = None
    """The kinds of all its holds, even of those without a backlog. None from release 0.3.0."""
    offloaded_bytes: Sparse[int] = 0
    store_only_bytes: Annotated[int, WrittenIf("offloaded_bytes")] = 0
    """The parts of `size_bytes`, as in `TopicRecord`."""
    scheduled_bytes: Sparse[int] = 0
    """The size of the ledgers of delayed messages, which `size_bytes` omits."""
    activity: Sparse[Activity] = NO_ACTIVITY
    deadline: Sparse[OpenArray[Deadline] | None] = None
    """None from release 0.5.0 and earlier."""

    @property
    def storage_bytes(self) -> int:
        return self.size_bytes + self.scheduled_bytes

    @property
    def feature_backlogs(self) -> dict[str, int]:
        """Return `totals`, or what `holds` says if an older release wrote this."""
        if self.totals or not self.holds:
            return dict(self.totals)
        totals = Counter[str]()
        for hold in self.holds:
            if hold.kind in _CONSUMER_KINDS:
                totals[hold.kind] += hold.backlog_messages
        return totals
