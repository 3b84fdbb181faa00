"""Converts the members of a running group between the two protocols. This module does no I/O.

A classic group is converted when a member with `group.protocol=consumer` joins it, and is converted
back when only classic members are left. Each member keeps its id, generation and partitions (K9).
"""

from collections.abc import Collection, Iterable
from typing import Final

from broker.features.groups.api import (
    CONSUMER,
    AssignedMember,
    ClassicProtocols,
    GroupError,
    MemberInfo,
    Problem,
    Topics,
    Wanted,
)
from broker.features.groups.consumer_protocol import (
    MemberSubscription,
    read_assignment,
    read_subscription,
    with_ids,
    write_assignment,
)
from broker.features.groups.records import GroupStored

PLAIN_ASSIGNORS: Final = frozenset({"range", "roundrobin", "sticky", "cooperative-sticky"})
"""The assignors whose members need only their partitions, whatever else an assignment has."""


def subscription_of(member: MemberInfo) -> MemberSubscription:
    """Decode a classic member's metadata for its preferred protocol. Raises GroupError."""
    return read_subscription(next(iter(member.protocols.values()), b""))


def topics_of(members: Iterable[MemberInfo]) -> set[str]:
    """Return the topics that classic members subscribe to or own. Raises GroupError."""
    names: set[str] = set()
    for one in members:
        topics, owned = subscription_of(one)
        names.update(topics, (name for name, _ in owned | read_assignment(one.assignment)[0]))
    return names


def subscribed(member: AssignedMember, info: MemberInfo, topics: Topics) -> AssignedMember:
    """Return `member`, updated with the fields of a classic join request."""
    names = subscription_of(info).topics
    return member._replace(
        member_id=info.member_id,
        client_id=info.client_id,
        host=info.host,
        rebalance_timeout_ms=info.rebalance_timeout_ms,
        wanted=Wanted(names),
        topics={key: one for key, one in topics.items() if one.name in names},
        classic=ClassicProtocols(info.session_timeout_ms, info.protocols),
    )


def assigned_members(group: GroupStored, topics: Topics) -> tuple[AssignedMember, ...]:
    """Convert the members of a classic group. Raises GroupError if they need their own assignor."""
    members: list[AssignedMember] = []
    for one in group.members:
        partitions, user_data = read_assignment(one.assignment)
        if user_data and group.protocol not in PLAIN_ASSIGNORS:
            raise GroupError(Problem.OTHER_KIND)
        assigned = with_ids(partitions, topics)
        member = AssignedMember(
            one.member_id,
            one.instance_id,
            epoch=group.generation,
            previous_epoch=group.generation,
            assigned=assigned,
            # A cooperative member may not have received its last assignment yet.
            revoking=with_ids(subscription_of(one).owned, topics) - assigned,
        )
        members.append(subscribed(member, one, topics))
    return tuple(members)


def classic_group(name: str, members: Collection[AssignedMember]) -> GroupStored | None:
    """Return the classic group that these members form, or None if they cannot yet.

    They must all be classic and have the same epoch, which becomes the generation. The group has no
    leader, so it begins with a rebalance.
    """
    epochs = {one.epoch for one in members}
    if len(epochs) != 1 or any(one.classic is None or one.revoking for one in members):
        return None
    infos = tuple(
        MemberInfo(
            *one[:4],
            one.classic.session_timeout_ms,
            one.rebalance_timeout_ms,
            one.classic.protocols,
            write_assignment(one.assigned, one.topics),
        )
        for one in members
        if one.classic is not None
    )
    return GroupStored(name, CONSUMER, generation=epochs.pop(), members=infos)
