"""Shows classic groups, those with an assigning coordinator, and share groups in one form."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from broker.features.groups.activity import GroupActivity, address_of
from broker.features.groups.api import (
    CONSUMER,
    AssignedDescription,
    AssignedMember,
    GroupDescription,
    GroupError,
    GroupState,
    MemberInfo,
)
from broker.features.groups.consumer_protocol import read_assignment, topics_in
from broker.features.groups.share_members import ShareGroup
from magnetar.admin.group_values import GroupMember, TopicAssignment

CLASSIC: Final = "classic"
SHARE: Final = "share"
EMPTY: Final = "empty"
STABLE: Final = "stable"
REBALANCING: Final = "rebalancing"
_STATES: Final = {GroupState.EMPTY: EMPTY, GroupState.STABLE: STABLE}


class GroupView(NamedTuple):
    """A group's type, state and members, as administrators see them."""

    type: str = CLASSIC
    state: str = EMPTY
    assignor: str = ""
    members: tuple[GroupMember, ...] = ()

    @property
    def topics(self) -> set[str]:
        """The topics that the members subscribe to."""
        return {one.topic for member in self.members for one in member.assignment}


def view_of(group: GroupDescription | AssignedDescription, activity: GroupActivity) -> GroupView:
    """Return the view of a consumer group. Members of other protocol types have no topics."""

    def member(
        one: MemberInfo | AssignedMember, assignment: Mapping[str, Iterable[int]]
    ) -> GroupMember:
        user = activity.user(group.group, one.member_id)
        names = one.member_id, one.instance_id, one.client_id
        return GroupMember(*names, address_of(one.host), user, _sorted(assignment))

    state = _STATES.get(group.state, REBALANCING)
    if isinstance(group, AssignedDescription):
        members = tuple(member(one, _assigned(one)) for one, _ in group.members)
        return GroupView(CONSUMER, state, group.assignor, members)
    consumes = group.protocol_type == CONSUMER
    members = tuple(member(one, _classic(one) if consumes else {}) for one in group.members)
    return GroupView(CLASSIC, state, group.protocol, members)


def view_of_share(group: ShareGroup) -> GroupView:
    """Return the view of a share group, in which each member has all partitions of its topics."""
    members = tuple(
        GroupMember(
            one.member_id,
            "",
            one.client_id,
            address_of(one.host),
            one.user,
            _sorted(
                dict.fromkeys(one.wanted, range(0))
                | {topic.name: range(topic.partitions) for topic in one.topics.values()}
            ),
        )
        for one in group.members.values()
    )
    return GroupView(SHARE, STABLE if members else EMPTY, "", members)


def assignment_of(member: MemberInfo | AssignedMember) -> dict[str, list[int]]:
    """Return the partitions of a consumer in each topic that it subscribes to."""
    return _classic(member) if isinstance(member, MemberInfo) else _assigned(member)


def _classic(member: MemberInfo) -> dict[str, list[int]]:
    metadata = next(iter(member.protocols.values()), b"")
    found: dict[str, list[int]] = {name: [] for name in topics_in(metadata) or ()}
    with suppress(GroupError):  # the leader may assign any bytes
        for name, index in read_assignment(member.assignment)[0]:
            found.setdefault(name, []).append(index)
    return found


def _assigned(member: AssignedMember) -> dict[str, list[int]]:
    names = (*member.wanted.topics, *(one.name for one in member.topics.values()))
    found: dict[str, list[int]] = {name: [] for name in names}
    for topic_id, index in member.assigned | member.revoking:
        if topic_id in member.topics:
            found[member.topics[topic_id].name].append(index)
    return found


def _sorted(assignment: Mapping[str, Iterable[int]]) -> tuple[TopicAssignment, ...]:
    return tuple(TopicAssignment(x, tuple(sorted(assignment[x]))) for x in sorted(assignment))
