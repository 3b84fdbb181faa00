"""Decides when groups and their offsets expire, by Kafka's rules (K14). This module does no I/O."""

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from broker.features.groups.api import (
    CONSUMER,
    AssignedDescription,
    CommitSource,
    GroupDescription,
    GroupError,
    GroupState,
    Problem,
)
from broker.features.groups.consumer_protocol import topics_in
from broker.features.groups.store import GroupStore
from magnetar.topic import TopicName

WITHOUT_OFFSETS_MS: Final = 600_000
"""How long a group without members and without offsets is kept."""


def subscribed_topics(group: GroupDescription | AssignedDescription) -> set[str]:
    """Return the topics of a group's members. Raises GroupError if they are unknown."""
    if isinstance(group, AssignedDescription):
        members = [member for member, _ in group.members]
        matched = {topic.name for member in members for topic in member.topics.values()}
        # A named topic may have been created since the member's last heartbeat.
        return matched.union(*(member.wanted.topics for member in members))
    if group.members and group.protocol_type != CONSUMER:
        raise GroupError(Problem.NOT_EMPTY)
    subscribed: set[str] = set()
    for metadata in (one for member in group.members for one in member.protocols.values()):
        if (topics := topics_in(metadata)) is None:
            raise GroupError(Problem.NOT_EMPTY)
        subscribed |= topics
    return subscribed


def group_deadlines(
    store: GroupStore, active: Collection[str], *, retention_ms: int, restored_ms: int
) -> Iterator[tuple[str, int]]:
    """Yield each group without members, and the time at which it expires.

    A group that last ran in another cluster expires there (K12).
    """
    for name in sorted(store.names.difference(active)):
        commits = store.commits.get(name, {})
        used_ms = store.used_ms(name)
        if all(commit.time_ms <= used_ms for commit in commits.values()):
            kept_ms = retention_ms if commits else WITHOUT_OFFSETS_MS
            yield name, max(used_ms, restored_ms) + kept_ms


def expired_offsets(
    store: GroupStore, group: GroupDescription | AssignedDescription, before_ms: int
) -> list[str]:
    """Return the partitions that a running group has left, and last committed before this time."""
    commits = store.commits.get(group.group, {}).values()
    old = (
        x.partition for x in commits if x.time_ms <= before_ms and x.source is not CommitSource.PEER
    )
    return left_partitions(group, old)


def left_partitions(
    group: GroupDescription | AssignedDescription, partitions: Iterable[str]
) -> list[str]:
    """Return those of the partitions to whose topics no member of a running group subscribes."""
    if isinstance(group, GroupDescription) and group.state is not GroupState.STABLE:
        return []  # a member that is about to join may subscribe to more
    try:
        subscribed = subscribed_topics(group)
    except GroupError:
        return []
    return [
        partition
        for partition in partitions
        if subscribed.isdisjoint((partition, TopicName.parse(partition).base.local))
    ]
