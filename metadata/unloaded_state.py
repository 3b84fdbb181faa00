"""The size and backlogs that a topic writes to its record when it is unloaded.

They are shown to operators, and say when the topic needs maintenance. Older releases keep the field
without updating it, so it is valid only for the epoch that it names.
"""

from collections import Counter
from dataclasses import astuple, dataclass
from typing import Any, Final, NamedTuple

from magnetar.admin.topic_values import HoldStats
from metadata.activity import NO_ACTIVITY, Activity, decode_activity, encode_activity
from metadata.records import Json, RecordReader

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


@dataclass(frozen=True, slots=True)
class UnloadedState:
    """`backlogs` lists the largest backlogs, and `backlog_messages` is the sum of all."""

    epoch: int
    size_bytes: int = 0
    subscriptions: int = 0
    backlog_messages: int = 0
    backlog_bytes: int = 0
    backlogs: tuple[Backlog, ...] = ()
    holds: tuple[HoldStats, ...] = ()
    """The backlogs that are not those of subscriptions."""
    oldest_uncompacted_ms: int = 0
    """The append time of the oldest uncompacted message, or 0 if it is unknown."""
    oldest_compacted_ms: int = 0
    totals: tuple[tuple[str, int], ...] = ()
    """The whole backlog of each kind of consumer other than subscriptions. `holds` may be cut."""
    hold_kinds: tuple[str, ...] | None = None
    """The kinds of all its holds, even of those without a backlog. None from release 0.3.0."""
    offloaded_bytes: int = 0
    store_only_bytes: int = 0
    """The parts of `size_bytes`, as in `TopicRecord`."""
    scheduled_bytes: int = 0
    """The size of the ledgers of delayed messages, which `size_bytes` omits."""
    activity: Activity = NO_ACTIVITY
    deadline: Deadline | None = None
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
        for one in self.holds:
            if one.kind in _CONSUMER_KINDS:
                totals[one.kind] += one.backlog_messages
        return totals


def encode_unloaded(state: UnloadedState) -> Json:
    fields: dict[str, Json] = {
        "epoch": state.epoch,
        "size_bytes": state.size_bytes,
        "subscriptions": state.subscriptions,
        "backlog_messages": state.backlog_messages,
        "backlog_bytes": state.backlog_bytes,
        "backlogs": [_without_false([*one]) for one in state.backlogs],
    }
    if state.holds:
        fields["holds"] = [_without_false([*astuple(one)]) for one in state.holds]
    if state.totals:
        fields["totals"] = [[*one] for one in state.totals]
    if state.oldest_uncompacted_ms or state.oldest_compacted_ms:
        fields["oldest_uncompacted_ms"] = state.oldest_uncompacted_ms
        fields["oldest_compacted_ms"] = state.oldest_compacted_ms
    if state.hold_kinds is not None:
        fields["hold_kinds"] = [*state.hold_kinds]
    if state.offloaded_bytes:
        fields["offloaded_bytes"] = state.offloaded_bytes
        fields["store_only_bytes"] = state.store_only_bytes
    if state.scheduled_bytes:
        fields["scheduled_bytes"] = state.scheduled_bytes
    if state.activity != NO_ACTIVITY:
        fields["activity"] = encode_activity(state.activity)
    if state.deadline is not None:
        fields["deadline"] = [*state.deadline]
    return fields


def _without_false(fields: list[Json]) -> list[Json]:
    """Leave out a backlog's `is_upper_bound` unless it is set."""
    return fields if fields[-1] else fields[:-1]


def decode_unloaded(fields: Any) -> UnloadedState | None:
    """Decode the field of a topic's record. Raises InvalidFrame."""
    if fields is None:
        return None
    reader = RecordReader.nested("state of an unloaded topic", fields)

    def backlog(part: Any) -> Backlog:
        match part:
            case [str(name), int(messages), int(oldest_ms), *more]:
                return Backlog(name, messages, oldest_ms, more[:1] == [True])
        raise reader.malformed("backlogs")

    def hold(part: Any) -> HoldStats:
        match part:
            case [str(kind), str(name), int(messages), int(oldest_ms), bool(keeps), *more]:
                return HoldStats(kind, name, messages, oldest_ms, keeps, more[:1] == [True])
        raise reader.malformed("holds")

    def total(part: Any) -> tuple[str, int]:
        match part:
            case [str(kind), int(messages), *_]:
                return kind, messages
        raise reader.malformed("totals")

    def deadline(part: Any) -> Deadline | None:
        match part:
            case None:
                return None
            case [int(due_ms), str(rules), *_]:
                return Deadline(due_ms, rules)
        raise reader.malformed("deadline")

    return UnloadedState(
        epoch=reader.number("epoch"),
        size_bytes=reader.number("size_bytes"),
        subscriptions=reader.number("subscriptions"),
        backlog_messages=reader.number("backlog_messages"),
        backlog_bytes=reader.number("backlog_bytes"),
        backlogs=tuple(map(backlog, reader.items("backlogs"))),
        holds=tuple(map(hold, reader.items("holds"))),
        oldest_uncompacted_ms=reader.number("oldest_uncompacted_ms", 0),
        oldest_compacted_ms=reader.number("oldest_compacted_ms", 0),
        totals=tuple(map(total, reader.items("totals"))),
        hold_kinds=tuple(map(str, reader.items("hold_kinds"))) if "hold_kinds" in fields else None,
        offloaded_bytes=reader.number("offloaded_bytes", 0),
        store_only_bytes=reader.number("store_only_bytes", 0),
        scheduled_bytes=reader.number("scheduled_bytes", 0),
        activity=decode_activity(reader.take("activity")),
        deadline=deadline(reader.take("deadline")),
    )
