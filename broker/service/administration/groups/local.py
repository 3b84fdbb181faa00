"""Implements `GroupInspection` for this broker."""

from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Any, Final, NamedTuple

from broker.access.context import require_principal
from broker.access.control import AccessControl
from broker.access.rules import STATS, Resource
from broker.api.internal_topics import GROUP_TOPICS, may_be_internal
from broker.features.groups.activity import repeated_departures
from broker.features.groups.api import Commit
from broker.features.groups.coordinator import Coordinator, topic_of
from broker.features.groups.feature import GROUP, Groups
from broker.features.groups.records import FORMAT, GroupRecord
from broker.features.groups.store import GroupStore
from broker.features.groups.views import CLASSIC, EMPTY, SHARE, STABLE, GroupView, view_of_share
from broker.service.administration.clients.privacy import may_see_clients
from broker.service.administration.groups.unloaded_lags import unloaded_lags
from broker.service.administration.groups.values import (
    EARLIEST,
    OFFSET,
    SHIFT,
    TIME,
    CoordinatedGroups,
    CoordinatorGroups,
    GroupRow,
    OffsetPlace,
    OffsetQuery,
    PartitionLags,
    TopicGroups,
)
from broker.service.administration.paging import STILL_LISTING
from broker.service.administration.topics.loading_topics import STILL_LOADING, loading_or_closing
from broker.service.broker import Broker
from broker.service.doctor import group_rules
from broker.service.monitoring.lags import groups_of, of_loaded
from broker.service.monitoring.usage import base_name
from broker.topic.retention.holds import Hold
from broker.topic.topic import Topic
from ledger.offload.waiting import StoreUnavailable, short_wait
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import GroupMemberStats, GroupStats
from magnetar.errors import InvalidTopicName
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.share_groups import NO_TOPIC
from metadata.topics import TopicRecord

ITEMS_PER_TURN: Final = 250
"""The number of groups or topics to go through before yielding to the event loop."""
PERSISTENT: Final = "persistent://"


class Visibility:
    """Which groups and topics the current principal may describe. Use it for one request."""

    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._principal = require_principal()
        self._sees_all: bool | None = None
        self._topics: dict[str, bool] = {}

    async def sees_all(self) -> bool:
        if self._sees_all is None:
            self._sees_all = await self._access.allows(self._principal, "cluster.state", Resource())
        return self._sees_all

    async def sees_all_in(self, namespace: Resource) -> bool:
        return await self._access.allows_all_in(self._principal, namespace)

    async def sees_group(self, namespace: Resource, group: str) -> bool:
        return await self.sees_all() or await self._access.allows(
            self._principal, "groups.get", namespace.with_group(group)
        )

    async def sees_topic(self, topic: str) -> bool:
        """Check a topic or partition, which is given by its full name."""
        if await self.sees_all():
            return True
        if (name := base_name(topic)) not in self._topics:
            namespace = namespace_of(name)
            resource = Resource(namespace.tenant, namespace.namespace, name)
            self._topics[name] = await self._access.allows(self._principal, STATS, resource)
        return self._topics[name]


class _Loaded(NamedTuple):
    topic: str
    namespace: Resource
    groups: Groups
    coordinator: Coordinator


class LocalGroups:
    """Reports on this broker's coordinators and partitions, to the current principal."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    def _loaded(self, prefix: str = "") -> Iterator[_Loaded]:
        for topic in [x for x in self._broker.registry.all() if _is_coordinator(x.name, prefix)]:
            if (groups := topic.features.get(Groups)) and groups.coordinator and not topic.closing:
                yield _Loaded(topic.name, namespace_of(topic.name), groups, groups.coordinator)

    async def coordinated(self, prefix: str) -> CoordinatedGroups:
        broker, found = self._broker, list[CoordinatorGroups]()
        unloaded = await broker.stored_states.unloaded()
        is_listed = broker.inventory.complete
        busy = await loading_or_closing(
            broker.registry, Groups, lambda x: _is_coordinator(x, prefix)
        )
        stored = await broker.stored_states.summaries(
            (x for x in unloaded if _is_coordinator(x.name, prefix)), FORMAT, _stored_rows
        )
        found += (CoordinatorGroups(name, False, [*rows]) for name, rows in stored.by_topic.items())
        loaded = {one.topic: one for one in self._loaded(prefix)}
        for name, _, _, coordinator in loaded.values():
            rows = [
                _row(group, coordinator.view(group), coordinator.partitions(group))
                async for group in _in_turns(coordinator.names)
            ]
            found.append(CoordinatorGroups(name, True, rows))
        # A topic that has only share groups opens no coordinator until a member arrives.
        reported = {one.topic for one in found}
        found += (
            CoordinatorGroups(topic.name, True, [])
            for topic in broker.registry.all()
            if _is_coordinator(topic.name, prefix) and topic.name not in reported
        )
        await self._add_share_groups(found, loaded)
        visibility = Visibility(broker.access)
        if not await visibility.sees_all():
            found = [one._replace(groups=await _visible(one, visibility)) for one in found]
        problem = STILL_LOADING if busy else stored.problem
        return CoordinatedGroups(
            [one for one in found if one.groups],
            problem if is_listed else STILL_LISTING,
        )

    async def _add_share_groups(
        self, found: list[CoordinatorGroups], loaded: Mapping[str, _Loaded]
    ) -> None:
        by_namespace: dict[Resource, dict[str, CoordinatorGroups]] = {}
        for one in found:
            by_namespace.setdefault(namespace_of(one.topic), {})[local_name(one.topic)] = one
        for namespace, coordinators in by_namespace.items():
            async for record in _in_turns(await self._broker.shares.existing(namespace)):
                if (report := coordinators.get(topic_of(record.name))) is None:
                    continue
                here = loaded.get(report.topic)
                members = (
                    [*here.groups.share_members.group(record.name).members.values()] if here else []
                )
                topics = {x: at for x, at in record.topics.items() if at != NO_TOPIC}
                topics |= {name: 0 for member in members for name in member.wanted}
                state = STABLE if members else EMPTY
                report.groups.append(
                    GroupRow(record.name, SHARE, state, len(members), [*topics], [*topics.values()])
                )

    async def lags(self, prefix: str, with_subscriptions: bool) -> list[PartitionLags]:
        broker, start = self._broker, PERSISTENT + prefix
        unloaded = await broker.stored_states.unloaded()
        busy = [name for name in broker.registry.busy_names() if name.startswith(start)]
        found = await unloaded_lags(broker.stored_states, unloaded, start, with_subscriptions)
        found += (PartitionLags(name, False, False, {}, {}) for name in busy)
        async for topic in _in_turns(x for x in broker.registry.all() if x.name.startswith(start)):
            if not topic.closing and (with_subscriptions or topic.features.get(Groups)):
                found.append(_loaded_lags(topic, with_subscriptions))
        visibility = Visibility(broker.access)
        return [one async for one in _in_turns(found) if await visibility.sees_topic(one.topic)]

    async def of_topics(self, topics: Sequence[str]) -> list[TopicGroups]:
        visibility, now_ms = Visibility(self._broker.access), self._broker.clock.wall_ms()
        found: dict[str, list[GroupStats]] = {}
        wanted: dict[str, dict[str, list[GroupStats]]] = {}
        for topic in topics:
            if topic.startswith(PERSISTENT) and await visibility.sees_topic(topic):
                namespace, _, local = topic.rpartition("/")
                wanted.setdefault(namespace, {})[local] = found.setdefault(topic, [])
        for coordinator_topic, _, _, coordinator in self._loaded():
            if (by_name := wanted.get(coordinator_topic.rpartition("/")[0])) is None:
                continue
            tenant = coordinator_topic.split("/")[2]
            shows_hosts = await may_see_clients(self._broker.access, tenant)
            async for name in _in_turns(coordinator.names):
                view, commits = coordinator.view(name), coordinator.partitions(name)
                times_ms = dict.fromkeys(view.topics, 0) if view.members else {}
                for partition, commit in commits.items():
                    topic = topic_of_partition(partition)
                    times_ms[topic] = max(times_ms.get(topic, 0), commit.time_ms)
                events = coordinator.activity.rebalances(name)
                departures = repeated_departures(events, now_ms) if events else ()
                if departures and not shows_hosts:
                    departures = tuple(replace(one, address="") for one in departures)
                for topic in times_ms.keys() & by_name.keys():
                    by_name[topic].append(
                        GroupStats(
                            name,
                            state=view.state,
                            members=_members_in(view, topic, shows_hosts) if view.members else (),
                            committed_ms=times_ms[topic],
                            rebalances=departures,
                        )
                    )
        return [TopicGroups(topic, tuple(groups)) for topic, groups in found.items() if groups]

    async def members_by_topic(self, prefix: str) -> dict[str, int]:
        """Count the members of consumer groups by the full name of each topic that they read."""
        counts, visibility = Counter[str](), Visibility(self._broker.access)
        for coordinator_topic, _, _, coordinator in self._loaded(prefix):
            namespace = coordinator_topic.rpartition("/")[0]
            async for name in _in_turns(coordinator.active):
                for member in coordinator.view(name).members:
                    counts.update(f"{namespace}/{one.topic}" for one in member.assignment)
        return {x: counts[x] async for x in _in_turns(counts) if await visibility.sees_topic(x)}

    async def findings(self, topic: str, limit: int) -> list[Finding]:
        """Find the groups that keep rebalancing, wait for a topic or are beyond its end."""
        visibility, now_ms = Visibility(self._broker.access), self._broker.clock.wall_ms()
        found: list[Finding] = []
        prefix = topic and topic.removeprefix(PERSISTENT).rpartition("/")[0] + "/"
        for _, namespace, _, coordinator in self._loaded(prefix):
            async for name in _in_turns(coordinator.activity.with_rebalances()):
                departures = repeated_departures(coordinator.activity.rebalances(name), now_ms)
                if not departures or len(found) >= limit:
                    continue
                row = _row(name, coordinator.view(name), coordinator.commits(name))
                is_wanted = not topic or local_name(topic) in row.topics
                if is_wanted and await visibility.sees_group(namespace, name):
                    where = f"{namespace.tenant}/{namespace.namespace}"
                    found.append(group_rules.keeps_rebalancing(where, name, departures))
        for loaded in () if topic else self._loaded():
            found += await self._without_topics(loaded, visibility, limit - len(found))
        async for partition in _in_turns(self._broker.registry.all()):
            groups = partition.features.get(Groups)
            if groups is None or (
                topic and topic not in (partition.name, base_name(partition.name))
            ):
                continue
            for name, offset in [*groups.beyond_end().items()][: max(limit - len(found), 0)]:
                sees_group = await visibility.sees_group(namespace_of(partition.name), name)
                if sees_group and await visibility.sees_topic(partition.name):
                    end = partition.log.end_ordinal
                    found.append(group_rules.beyond_end(partition.name, name, offset, end))
        return found

    async def _without_topics(
        self, loaded: _Loaded, visibility: Visibility, limit: int
    ) -> list[Finding]:
        namespace, shares, found = loaded.namespace, loaded.groups.share_members, list[Finding]()
        where = f"{namespace.tenant}/{namespace.namespace}"
        views = chain(
            ((name, loaded.coordinator.view(name)) for name in loaded.coordinator.active),
            ((name, view_of_share(shares.group(name))) for name in shares.counts()),
        )
        async for name, view in _in_turns(views):
            is_idle = not any(x.partitions for member in view.members for x in member.assignment)
            if view.state != STABLE or not is_idle or not view.topics or len(found) >= limit:
                continue
            full = f"{PERSISTENT}{where}/{(topic := min(view.topics))}"
            with suppress(InvalidTopicName):
                if await self._broker.parts.leaders.exists(TopicName.parse(full)):
                    continue
            if await visibility.sees_group(namespace, name) and await visibility.sees_topic(full):
                found.append(group_rules.waits_for_topic(where, name, topic))
        return found

    async def locate(self, topic: str, query: OffsetQuery) -> OffsetPlace:
        partition = await self._broker.existing_topic(topic)
        fetcher, log = partition.open_fetcher(), partition.log
        target, new_offset = query.target, None
        if target is not None and target.to == TIME:
            new_offset = (await fetcher.find_time(target.value or 0) or (None,))[0]
        start, offset, lag = await fetcher.start_offset(), query.offset, None
        if query.is_share:
            position = await self._broker.shares.position_here(topic, query.group, None)
            offset, lag = position if position.start_offset >= 0 else (None, None)
        end = log.end_ordinal

        def within(wanted: int) -> int:
            return min(max(wanted, start), end)

        holds, hold = partition.holds, None
        if offset is not None:
            hold = Hold(GROUP, query.group, within(offset))
        elif not query.is_share and target is None:
            hold = next((one for one in holds.of_kind(GROUP) if one.name == query.group), None)
        if lag is None and hold is not None:
            lag = holds.backlog_messages(hold)
        is_upper_bound = hold is not None and holds.is_upper_bound(hold)
        if target is None:
            first = within(holds.oldest_message(hold)) if hold else start
            oldest_ms = 0
            with suppress(StoreUnavailable), short_wait():
                oldest_ms = await partition.owed.runs.append_time_ms(first) if lag else 0
            return OffsetPlace(end, offset, lag, oldest_ms, is_upper_bound=is_upper_bound)
        value = target.value or 0
        by_kind = {EARLIEST: start, OFFSET: value, SHIFT: (offset or 0) + value}
        new_offset = within(by_kind.get(target.to, end if new_offset is None else new_offset))
        recipient = query.group if query.is_share else ""
        if lag is None:
            lag, is_upper_bound = log.visible_between(start, end, recipient), start < new_offset
        new_lag = log.visible_between(new_offset, end, recipient)
        is_upper_bound |= log.is_compacted_at(new_offset)
        return OffsetPlace(end, offset, lag, 0, new_offset, new_lag, is_upper_bound)


def namespace_of(topic: str) -> Resource:
    """Return the namespace of a full topic name, faster than `TopicName.parse`."""
    tenant, namespace, _ = topic.partition("://")[2].split("/", 2)
    return Resource(tenant, namespace)


def local_name(topic: str) -> str:
    """Return the last part of a full name, without the suffix of a partition."""
    return base_name(topic).rpartition("/")[2]


def topic_of_partition(partition: str) -> str:
    """Return the topic of a partition. Both are names within a namespace."""
    return base_name(PERSISTENT + partition).removeprefix(PERSISTENT)


def _is_coordinator(topic: str, prefix: str) -> bool:
    is_below = may_be_internal(topic) and topic.startswith(PERSISTENT + prefix)
    return is_below and local_name(topic) in GROUP_TOPICS


async def _in_turns[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    for number, item in enumerate([*items], 1):
        yield item
        if number % ITEMS_PER_TURN == 0:
            await yield_to_loop()


def _row(name: str, view: GroupView, commits: Mapping[str, Commit]) -> GroupRow:
    topics: dict[str, int] = {}
    for one in commits.values():
        topic = topic_of_partition(one.partition)
        topics[topic] = max(topics.get(topic, 0), one.topic_created_ms)
    if view.members:
        topics |= dict.fromkeys(view.topics, 0)
    members, partitions = len(view.members), 0 if view.members else len(commits)
    return GroupRow(name, view.type, view.state, members, [*topics], [*topics.values()], partitions)


def _stored_rows(_topic: TopicRecord, records: Sequence[Any]) -> list[GroupRow]:
    """Return the groups as empty, because the heartbeat of a member would load the coordinator."""
    store, empty = GroupStore(), GroupView(CLASSIC, EMPTY)
    for record in records:
        if isinstance(record, GroupRecord):
            store.apply(record)
    return [_row(name, empty, store.partitions(name)) for name in store.names]


async def _visible(report: CoordinatorGroups, visibility: Visibility) -> list[GroupRow]:
    namespace, parent, rows = namespace_of(report.topic), report.topic.rpartition("/")[0], []
    if await visibility.sees_all_in(namespace):
        return report.groups
    async for row in _in_turns(report.groups):
        if await visibility.sees_group(namespace, row.name):
            pairs = zip(row.topics, row.topics_created_ms, strict=True)
            topics = {x: at for x, at in pairs if await visibility.sees_topic(f"{parent}/{x}")}
            rows.append(row._replace(topics=[*topics], topics_created_ms=[*topics.values()]))
    return rows


def _loaded_lags(topic: Topic, with_subscriptions: bool) -> PartitionLags:
    found = [
        x for x in (of_loaded if with_subscriptions else groups_of)(topic) if x.backlog_messages
    ]
    return PartitionLags(
        topic.name,
        True,
        True,
        {one.name: one.backlog_messages for one in found if one.kind == GROUP.code},
        {one.name: one.backlog_messages for one in found if one.kind != GROUP.code},
        [one.name for one in found if one.is_upper_bound],
    )


def _members_in(view: GroupView, topic: str, shows_hosts: bool) -> tuple[GroupMemberStats, ...]:
    return tuple(
        GroupMemberStats(
            member.member_id,
            member.client_id,
            member.address if shows_hosts else "",
            one.partitions,
        )
        for member in view.members
        for one in member.assignment
        if one.topic == topic
    )
