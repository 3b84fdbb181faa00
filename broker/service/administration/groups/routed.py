"""Describes, resets and deletes one group. Each call runs at the broker of its coordinator."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from broker.access.context import acting_as, require_principal
from broker.access.rules import CONSUME, LOOKUP, Resource
from broker.api.internal_topics import stores_state
from broker.api.requests import SYSTEM, TopicDescription
from broker.features.groups.api import Commit, GroupError, Problem
from broker.features.groups.coordinator import MAX_NAME_BYTES, Coordinator, has_moved, topic_of
from broker.features.groups.feature import Groups
from broker.features.groups.share_members import ShareMembers
from broker.features.groups.views import EMPTY, GroupView, view_of_share
from broker.service.administration.groups.local import PERSISTENT, topic_of_partition
from broker.service.administration.groups.shares import ShareAdministration
from broker.service.administration.groups.values import (
    OFFSET,
    SHIFT,
    OffsetPlace,
    OffsetQuery,
    ResetTarget,
)
from broker.service.administration.limits import MAX_CONCURRENT_PARTITIONS
from broker.service.administration.operation import changes, reads
from broker.service.administration.routing import Owner, Routing
from broker.service.administration.topics.listing import split_namespace
from broker.service.broker import Broker
from broker.service.doctor.findings import counted
from magnetar.abridge import quoted
from magnetar.admin.admin import Admin
from magnetar.admin.group_values import GroupDetails, GroupPartition, OffsetChange, OffsetReset
from magnetar.concurrency.together import all_done
from magnetar.errors import (
    InvalidArgument,
    InvalidTopicName,
    MagnetarError,
    OperationTimeout,
    PartitionNotFound,
    ResourceInUse,
    ResourceNotFound,
    TopicNotFound,
)
from magnetar.topic import TopicName
from metadata.share_groups import ShareGroupRecord
from tenants.acl_index import DESCRIBE, READ

PARTITIONS_TIMEOUT_S: Final = 6.0
"""How long a call waits for the group's partitions. The command line gives up after 10 s."""

Key = tuple[str, int]
"""A topic's name in the namespace, and a partition's index."""


@dataclass(frozen=True, slots=True)
class _Group:
    """A group at its coordinator. A share group has a `record`, and no `commits`."""

    namespace: Resource
    name: str
    coordinator: Coordinator
    share_members: ShareMembers
    record: ShareGroupRecord | None
    commits: Mapping[str, Commit]

    def view(self) -> GroupView:
        if self.record is None:
            return self.coordinator.view(self.name)
        return view_of_share(self.share_members.group(self.name))

    def topic(self, local: str) -> TopicName:
        """Return the name of a topic in the group's namespace. Raises InvalidTopicName."""
        with suppress(InvalidTopicName):
            name = TopicName.parse(f"{self.namespace.tenant}/{self.namespace.namespace}/{local}")
            if name.partition < 0 and name.local == local and not stores_state(name):
                return name
        raise InvalidTopicName(
            f"invalid topic {quoted(local)}; name a whole topic of the group's {self.namespace}"
        )

    def check_empty(self) -> None:
        if (view := self.view()).state != EMPTY:
            names = sorted({one.client_id or one.member_id for one in view.members})
            raise ResourceInUse(
                f"group {quoted(self.name)} has {counted(len(view.members), 'member')}"
                f"{f', such as {quoted(names[0])}' if names else ''}; stop its consumers first"
            )


def _on_group(namespace: str, group: str) -> Resource:
    return Resource.named(namespace=namespace).with_group(group)


def _on_reset(preview: OffsetReset) -> Resource:
    return _on_group(preview.namespace, preview.group)


class ConsumerGroups:
    """The operations on one group, for a principal that may do them to the group.

    They check its permissions on topics as the Kafka port does. A `namespace` is tenant/namespace.
    With `only_here`, a call is not forwarded. All raise ResourceNotFound for a missing group.
    """

    def __init__(self, broker: Broker, routing: Routing, shares: ShareAdministration) -> None:
        self._broker = broker
        self._leaders = broker.parts.leaders
        self._routing = routing
        self.shares = shares

    @reads("groups.get")
    async def get(self, namespace: str, group: str, only_here: bool = False) -> GroupDetails:
        """Return a group's members and positions. A partition that fails has a `problem`."""
        return await self._at_coordinator(
            namespace,
            group,
            only_here,
            self._describe,
            lambda admin: admin.groups.get(group, namespace=namespace),
        )

    @reads("groups.reset")
    async def preview_reset(
        self, namespace: str, group: str, target: ResetTarget, only_here: bool = False
    ) -> OffsetReset:
        """Return what a reset would change. Raises ResourceInUse if the group has members."""
        local = target.topic.removeprefix(PERSISTENT).removeprefix(f"{namespace}/")
        target = replace(target, topic=local or target.topic)
        return await self._at_coordinator(
            namespace,
            group,
            only_here,
            lambda found: self._preview(found, target),
            lambda admin: admin.groups.preview_reset(
                group,
                target.to,
                target.value,
                namespace=namespace,
                topic=target.topic or None,
                partition=target.partition,
            ),
        )

    @changes("groups.reset", on=_on_reset)
    async def reset(self, preview: OffsetReset, only_here: bool = False) -> None:
        """Apply a preview. Raises ResourceInUse if the group has members, or has changed since."""
        await self._at_coordinator(
            preview.namespace,
            preview.group,
            only_here,
            lambda found: self._reset(found, preview.changes),
            lambda admin: admin.groups.reset(preview),
        )

    @changes("groups.delete", on=_on_group)
    async def delete(self, namespace: str, group: str, only_here: bool = False) -> None:
        """Delete a group with its offsets. Raises ResourceInUse if it has members."""
        await self._at_coordinator(
            namespace,
            group,
            only_here,
            self._delete,
            lambda admin: admin.groups.delete(group, namespace=namespace),
        )

    async def _at_coordinator[Result](
        self,
        namespace: str,
        group: str,
        only_here: bool,
        here: Callable[[_Group], Awaitable[Result]],
        there: Callable[[Admin], Awaitable[Result]],
    ) -> Result:
        where = Resource(*split_namespace(namespace))
        missing = ResourceNotFound(
            f"group {quoted(group)} not found in {namespace}; see: magnetar admin groups list"
        )
        if not 0 < len(group.encode()) <= MAX_NAME_BYTES:
            raise missing
        name = await self._leaders.coordinator_topic(
            TopicName(True, where.tenant, where.namespace, topic_of(group))
        )
        try:
            await self._leaders.describe(name)
        except TopicNotFound:
            raise missing from None

        async def run(owner: Owner | None, topic: str) -> Result:
            if isinstance(owner, Admin):
                return await there(owner)
            groups = (await self._broker.existing_topic(topic)).features.open(Groups)
            coordinator, record = groups.open_coordinator(), None
            if await self._broker.shares.is_share_group(where, group):
                record = await self._broker.shares.record(where, group)
            elif not coordinator.exists(group):
                raise missing
            commits = {} if record else {**coordinator.commits(group)}
            try:
                return await here(
                    _Group(where, group, coordinator, groups.share_members, record, commits)
                )
            except GroupError as error:
                kinds = {Problem.NOT_FOUND: ResourceNotFound, Problem.NOT_EMPTY: ResourceInUse}
                kind = kinds.get(error.problem, InvalidArgument)
                raise kind(f"cannot change group {quoted(group)}: {error}") from None

        return await (run(None, name.full) if only_here else self._routing.at_owner(name, run))

    # --- topics and partitions

    async def _may_describe(self, group: _Group, local: str) -> bool:
        try:
            resource = Resource.of(group.topic(local))
        except InvalidTopicName:  # a member may subscribe to any text, which names no topic
            resource = group.namespace
        allows = self._broker.access.allows
        return await allows(require_principal(), LOOKUP, resource.requiring(DESCRIBE))

    async def _existing(self, group: _Group, names: Iterable[str]) -> dict[str, TopicDescription]:
        found = {}
        for local in sorted({*names}):
            with suppress(TopicNotFound, InvalidTopicName):
                found[local] = await self._leaders.describe(group.topic(local))
        return found

    async def _used_topics(self, group: _Group) -> dict[str, TopicDescription]:
        """Return the topics that the group has read, and that the caller may describe."""
        if group.record is None:
            known = group.coordinator.partitions(group.name)
            created_ms = [(topic_of_partition(x), one[1]) for x, one in known.items()]
        else:
            created_ms = [*group.record.topics.items()]
        topics = await self._existing(group, (name for name, _ in created_ms))
        used = {x for x, at in created_ms if x in topics and at >= topics[x].created_ms}
        return {x: topics[x] for x in topics if x in used and await self._may_describe(group, x)}

    async def _commits(
        self, group: _Group, topics: Mapping[str, TopicDescription]
    ) -> dict[Key, Commit | None]:
        """Return the commit that a client would get for each partition of the topics."""
        found: dict[Key, Commit | None] = {}
        for local, topic in topics.items():
            default = Commit("", 0, 0) if has_moved(group.commits.values(), topic) else None
            for index in topic.indexes:
                commit = group.commits.get(topic.partition(index).local)
                valid_ms = await self._leaders.creation_times(topic, index) if commit else ()
                is_valid = commit is not None and commit.topic_created_ms in valid_ms
                found[local, index] = commit if is_valid else default
        return found

    async def _places(
        self,
        group: _Group,
        topics: Mapping[str, TopicDescription],
        commits: Mapping[Key, Commit | None],
        targets: Mapping[Key, ResetTarget | None],
    ) -> dict[Key, OffsetPlace | MagnetarError]:
        """Ask the partitions in `targets`, and return the result or the error of each."""
        late = OperationTimeout("the partition's broker did not respond in time; try again")
        found: dict[Key, OffsetPlace | MagnetarError] = dict.fromkeys(targets, late)
        remaining = iter(targets)

        async def locate(key: Key) -> OffsetPlace:
            offset = None if (commit := commits[key]) is None else commit.offset
            query = OffsetQuery(group.name, group.record is not None, offset, targets[key])
            try:
                return await self._routing.at_owner(
                    topics[key[0]].partition(key[1]),
                    lambda owner, name: owner.inspection.groups.locate(name, query),
                )
            except TopicNotFound:  # a partition is created on first use
                return OffsetPlace(0, offset, None if offset is None else 0)

        async def work() -> None:
            for key in remaining:
                try:
                    found[key] = await locate(key)
                except MagnetarError as error:
                    found[key] = error

        with acting_as(SYSTEM), suppress(TimeoutError):
            async with asyncio.timeout(PARTITIONS_TIMEOUT_S):
                await all_done(work() for _ in range(MAX_CONCURRENT_PARTITIONS))
        return found

    # --- at the coordinator

    async def _describe(self, group: _Group) -> GroupDetails:
        view, where = group.view(), group.namespace
        wanted = {one for one in view.topics if await self._may_describe(group, one)}
        topics = await self._used_topics(group) | await self._existing(group, wanted)
        commits = await self._commits(group, topics)
        places = await self._places(group, topics, commits, dict.fromkeys(sorted(commits)))
        readers: dict[Key, list[str]] = {}
        for member in view.members:
            for key in ((x.topic, index) for x in member.assignment for index in x.partitions):
                readers.setdefault(key, []).append(member.member_id)
        partitions = [_partition(x, commits[x], places[x], readers.get(x, ())) for x in places]
        sees_users = await self._broker.access.allows(
            require_principal(), "connections.list", Resource(where.tenant)
        )
        members = (
            replace(
                member,
                user=member.user if sees_users else "",
                assignment=tuple(one for one in member.assignment if one.topic in wanted),
            )
            for member in sorted(view.members, key=lambda one: (one.client_id, one.member_id))
        )
        return GroupDetails(
            namespace=f"{where.tenant}/{where.namespace}",
            name=group.name,
            type=view.type,
            state=view.state,
            assignor=view.assignor,
            coordinator=self._broker.settings.broker_id,
            lag=sum(one.lag or 0 for one in partitions),
            committed_ms=max((one.committed_ms for one in partitions), default=0),
            members=tuple(members),
            partitions=tuple(partitions),
            missing_topics=tuple(sorted(wanted - topics.keys())),
            rebalances=group.coordinator.activity.rebalances(group.name),
        )

    async def _check_reset(self, group: _Group, topics: Iterable[str]) -> None:
        principal, names = require_principal(), [*map(group.topic, topics)]
        for name in names:
            await self._broker.permit(principal, LOOKUP, Resource.of(name).requiring(READ))
            if group.record is not None:
                await self._broker.permit(principal, CONSUME, Resource.of(name, group.name))
        group.check_empty()
        if group.record is not None:
            await self.shares.check_unused(group.namespace, group.name, [x.local for x in names])

    async def _preview(self, group: _Group, target: ResetTarget) -> OffsetReset:
        topics = await self._used_topics(group)
        await self._check_reset(group, [target.topic] if target.topic else topics)
        if target.topic:
            topic = await self._leaders.describe(group.topic(target.topic))
            if target.partition not in (None, *topic.indexes):
                raise PartitionNotFound(
                    f"{topic.name.full} has no partition {target.partition}; use 0 to"
                    f" {topic.indexes[-1]}"
                )
            is_usable = group.record is None or target.topic in topics
            topics = {target.topic: topic} if is_usable else {}
        commits = await self._commits(group, topics)
        targets = {key: target for key in commits if target.partition in (None, key[1])}
        needs_offset = target.to == SHIFT or group.record is not None
        places = _all(await self._places(group, topics, commits, targets))
        changes = tuple(
            OffsetChange(
                topic=name,
                partition=partition,
                topic_created_ms=topics[name].created_ms,
                old_offset=place.offset,
                new_offset=place.new_offset,
                skipped_messages=max((place.lag or 0) - place.new_lag, 0),
                repeated_messages=max(place.new_lag - (place.lag or 0), 0),
                lag=place.new_lag,
            )
            for (name, partition), place in places.items()
            if place.offset is not None or not needs_offset
        )
        if not changes:
            remedy = "choose other partitions" if needs_offset else "name a topic"
            raise InvalidArgument(f"group {quoted(group.name)} has no offsets to move; {remedy}")
        where = group.namespace
        is_upper_bound = any(places[one.topic, one.partition].is_upper_bound for one in changes)
        return OffsetReset(f"{where.tenant}/{where.namespace}", group.name, changes, is_upper_bound)

    async def _reset(self, group: _Group, given: tuple[OffsetChange, ...]) -> None:
        changes = {(one.topic, one.partition): one for one in given}
        if not changes or len(changes) != len(given):
            raise InvalidArgument("invalid reset: it needs partitions, and each of them only once")
        targets = {key: ResetTarget(OFFSET, one.new_offset) for key, one in changes.items()}
        names = sorted({one.topic for one in given})
        await self._check_reset(group, names)
        topics = await self._existing(group, names)
        if group.record is not None:
            topics = {x: one for x, one in (await self._used_topics(group)).items() if x in topics}
        commits = await self._commits(group, topics)
        for key, one in changes.items():
            if key not in commits or topics[one.topic].created_ms != one.topic_created_ms:
                raise _outdated(key, "was deleted")
        for key, place in _all(await self._places(group, topics, commits, targets)).items():
            change = changes[key]
            is_unsubscribed = group.record is not None and place.offset is None
            if place.offset not in (change.old_offset, change.new_offset) or is_unsubscribed:
                now = "no offset" if place.offset is None else f"the offset {place.offset:,}"
                raise _outdated(key, f"now has {now} for the group")
            if place.new_offset != change.new_offset:
                raise _outdated(key, f"does not have the offset {change.new_offset:,}")
        if group.record is None:
            await self._commit(group, topics, given)
        else:
            await self._move_shares(group, topics, given)

    async def _commit(
        self, group: _Group, topics: Mapping[str, TopicDescription], changes: Iterable[OffsetChange]
    ) -> None:
        commits = []
        for one in changes:
            topic = topics[one.topic]
            created_ms = (await self._leaders.creation_times(topic, one.partition))[0]
            commits.append(Commit(topic.partition(one.partition).local, created_ms, one.new_offset))
        group.check_empty()
        now = group.coordinator.commits(group.name)
        if any(now.get(one.partition) != group.commits.get(one.partition) for one in commits):
            raise ResourceInUse(
                f"nothing was reset: a client commits offsets of group {quoted(group.name)}; stop"
                " it, and preview the reset again"
            )
        await group.coordinator.reset(group.name, commits)

    async def _move_shares(
        self,
        group: _Group,
        topics: Mapping[str, TopicDescription],
        changes: tuple[OffsetChange, ...],
    ) -> None:
        group.check_empty()
        for moved, one in enumerate(changes):
            partition = topics[one.topic].partition(one.partition)
            try:
                found = await self._broker.shares.position(partition, group.name, one.new_offset)
                if found.start_offset < 0:
                    raise ResourceNotFound("its subscription was deleted")
            except MagnetarError as error:
                raise OperationTimeout(
                    f"the reset stopped at {partition.local}, after {moved:,} of {len(changes):,}"
                    f" partitions: {error}; repeat it"
                ) from error

    async def _delete(self, group: _Group) -> None:
        group.check_empty()
        if group.record is not None:
            await self.shares.delete(group.namespace, group.name)
        elif group.coordinator.pending_partitions(group.name):
            raise ResourceInUse(
                f"an open transaction commits offsets of group {quoted(group.name)}; wait until it"
                " has ended"
            )
        else:
            await group.coordinator.delete(group.name)


def _all(places: Mapping[Key, OffsetPlace | MagnetarError]) -> dict[Key, OffsetPlace]:
    """Return the places, or raise the first error among them."""
    found = {}
    for key, place in places.items():
        if isinstance(place, MagnetarError):
            raise place
        found[key] = place
    return found


def _outdated(key: Key, change: str) -> ResourceInUse:
    return ResourceInUse(
        f"nothing was reset: partition {key[1]} of {quoted(key[0])} {change}; preview the reset"
        " again"
    )


def _partition(
    key: Key, commit: Commit | None, place: OffsetPlace | MagnetarError, readers: Iterable[str]
) -> GroupPartition:
    found = GroupPartition(
        *key,
        None if commit is None else commit.offset,
        committed_ms=0 if commit is None else commit.time_ms,
        member_ids=tuple(readers),
    )
    if isinstance(place, MagnetarError):
        return replace(found, problem=str(place))
    return replace(
        found,
        offset=place.offset,
        end_offset=place.end_offset,
        lag=place.lag,
        oldest_ms=place.oldest_ms,
        is_lag_upper_bound=place.is_upper_bound,
    )
