"""The state records of consumer groups and of readers by offset. They need level `KAFKA_DATA`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from broker.group_api import AssignedMember, Commit, MemberInfo, Partition, SubscribedTopic, Wanted
from broker.state.record_fields import Reader, Writer

# --- in any topic


@dataclass(frozen=True, slots=True)
class StartMoved:
    """A record that the messages below this ordinal can no longer be fetched."""

    ordinal: int


@dataclass(frozen=True, slots=True)
class TimeMarked:
    """A record that no message below this ordinal has a later timestamp."""

    ordinal: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class GroupPositioned:
    """A copy of a group's committed offset in this topic. An offset of -1 removes the group."""

    group: str
    offset: int
    time_ms: int


# --- in the topic of a coordinator


@dataclass(frozen=True, slots=True)
class GroupStored:
    """A record of a generation of a group, once it has its assignments or is empty."""

    group: str
    protocol_type: str = ""
    protocol: str = ""
    generation: int = 0
    leader: str = ""
    time_ms: int = 0
    members: tuple[MemberInfo, ...] = ()


@dataclass(frozen=True, slots=True)
class MemberStored:
    """A record of a member of a group whose partitions the coordinator assigns."""

    group: str
    member: AssignedMember


@dataclass(frozen=True, slots=True)
class MemberRemoved:
    group: str
    member_id: str


@dataclass(frozen=True, slots=True)
class GroupDeleted:
    group: str


@dataclass(frozen=True, slots=True)
class OffsetsCommitted:
    group: str
    commits: tuple[Commit, ...]


@dataclass(frozen=True, slots=True)
class OffsetsMirrored:
    """A record that the partitions have copies of all commits from before this time."""

    time_ms: int


PartitionRecord = StartMoved | TimeMarked | GroupPositioned
GroupRecord = (
    GroupStored | GroupDeleted | OffsetsCommitted | OffsetsMirrored | MemberStored | MemberRemoved
)


class _Kind(IntEnum):
    START_MOVED = 64
    TIME_MARKED = 65
    GROUP_POSITIONED = 66
    GROUP_STORED = 67
    GROUP_DELETED = 68
    OFFSETS_COMMITTED = 69
    OFFSETS_MIRRORED = 70
    MEMBER_STORED = 71
    MEMBER_REMOVED = 72


def write_offsets(record: PartitionRecord | GroupRecord) -> Writer:
    match record:
        case StartMoved():
            return _write(Writer(_Kind.START_MOVED), record.ordinal)
        case TimeMarked():
            return _write(Writer(_Kind.TIME_MARKED), record.ordinal, record.time_ms)
        case GroupPositioned():
            out = Writer(_Kind.GROUP_POSITIONED)
            return _write(out, record.group, record.offset + 1, record.time_ms)
        case GroupStored():
            return _write_group(record)
        case GroupDeleted():
            return _write(Writer(_Kind.GROUP_DELETED), record.group)
        case OffsetsCommitted():
            out = _write(Writer(_Kind.OFFSETS_COMMITTED), record.group, len(record.commits))
            for one in record.commits:
                _write(out, one.partition, one.topic_created_ms, one.offset + 1)
                _write(out, one.metadata, one.time_ms)
            return out
        case OffsetsMirrored():
            return _write(Writer(_Kind.OFFSETS_MIRRORED), record.time_ms)
        case MemberStored():
            return _write_assigned(_write(Writer(_Kind.MEMBER_STORED), record.group), record.member)
        case MemberRemoved():
            return _write(Writer(_Kind.MEMBER_REMOVED), record.group, record.member_id)


def _write(out: Writer, *values: int | str | bytes) -> Writer:
    for value in values:
        if isinstance(value, int):
            out.number(value)
        else:
            out.blob(value.encode() if isinstance(value, str) else value)
    return out


def _write_group(record: GroupStored) -> Writer:
    out = _write(Writer(_Kind.GROUP_STORED), record.group, record.protocol_type, record.protocol)
    _write(out, record.generation, record.leader, record.time_ms, len(record.members))
    for one in record.members:
        _write(out, one.member_id, one.instance_id, one.client_id, one.host)
        _write(out, one.session_timeout_ms, one.rebalance_timeout_ms, len(one.protocols))
        for name, metadata in one.protocols.items():
            _write(out, name, metadata)
        _write(out, one.assignment)
    return out


def _write_assigned(out: Writer, member: AssignedMember) -> Writer:
    wanted = member.wanted
    _write(out, *member[:5], member.epoch + 2, member.previous_epoch)
    _write(out, len(wanted.topics), *wanted.topics, wanted.pattern, wanted.assignor)
    _write(out, len(member.topics))
    for topic_id, topic in member.topics.items():
        _write(out, topic_id, *topic)
    for partitions in (member.assigned, member.revoking):
        _write(out, len(partitions))
        for partition in sorted(partitions):
            _write(out, *partition)
    return out


def _read_assigned(data: Reader) -> AssignedMember:
    head = data.text(), data.text(), data.text(), data.text(), data.number()
    epochs = data.number() - 2, data.number()
    wanted = Wanted(tuple(data.text() for _ in range(data.number())), data.text(), data.text())
    topics = {
        data.blob(): SubscribedTopic(data.text(), data.number()) for _ in range(data.number())
    }
    return AssignedMember(
        *head, *epochs, wanted, topics, _read_partitions(data), _read_partitions(data)
    )


def _read_partitions(data: Reader) -> frozenset[Partition]:
    return frozenset((data.blob(), data.number()) for _ in range(data.number()))


def _read_group(data: Reader) -> GroupStored:
    head = data.text(), data.text(), data.text(), data.number(), data.text(), data.number()
    return GroupStored(*head, tuple(_read_member(data) for _ in range(data.number())))


def _read_member(data: Reader) -> MemberInfo:
    head = data.text(), data.text(), data.text(), data.text(), data.number(), data.number()
    protocols = {data.text(): data.blob() for _ in range(data.number())}
    return MemberInfo(*head, protocols, data.blob())


def _read_commit(data: Reader) -> Commit:
    return Commit(data.text(), data.number(), data.number() - 1, data.text(), data.number())


OFFSET_READERS: Final[Mapping[int, Callable[[Reader], PartitionRecord | GroupRecord]]] = {
    _Kind.START_MOVED: lambda data: StartMoved(data.number()),
    _Kind.TIME_MARKED: lambda data: TimeMarked(data.number(), data.number()),
    _Kind.GROUP_POSITIONED: lambda data: GroupPositioned(
        data.text(), data.number() - 1, data.number()
    ),
    _Kind.GROUP_STORED: _read_group,
    _Kind.GROUP_DELETED: lambda data: GroupDeleted(data.text()),
    _Kind.OFFSETS_COMMITTED: lambda data: OffsetsCommitted(
        data.text(), tuple(_read_commit(data) for _ in range(data.number()))
    ),
    _Kind.OFFSETS_MIRRORED: lambda data: OffsetsMirrored(data.number()),
    _Kind.MEMBER_STORED: lambda data: MemberStored(data.text(), _read_assigned(data)),
    _Kind.MEMBER_REMOVED: lambda data: MemberRemoved(data.text(), data.text()),
}
