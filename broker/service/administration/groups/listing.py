"""Joins what the coordinators and the partitions of all brokers report about groups."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from operator import attrgetter
from typing import Final, NamedTuple

from broker.api.internal_topics import GROUP_TOPICS, is_reserved
from broker.features.groups.views import EMPTY, SHARE
from broker.service.administration.groups.local import PERSISTENT, local_name
from broker.service.administration.groups.values import (
    CoordinatedGroups,
    CoordinatorGroups,
    GroupRow,
    PartitionLags,
    TopicGroups,
)
from broker.service.administration.operation import reads
from broker.service.administration.paging import Columns, reasons_of
from broker.service.administration.routing import Owner, Routing
from broker.service.administration.topics.listing import check_scope
from broker.service.broker import Broker
from broker.service.monitoring.usage import base_name
from magnetar.admin.group_values import GroupList, GroupSummary
from magnetar.admin.pages import PageRequest
from magnetar.admin.topic_values import GroupStats, TopicStats
from magnetar.errors import InvalidTopicName, MagnetarError, TopicNotFound
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.brokers import KAFKA

MEMBERS_TIMEOUT_S: Final = 1.0
"""How long the statistics of a topic wait for the coordinators of its groups."""


class _Listed(NamedTuple):
    namespace: str
    name: str
    type: str
    state: str
    members: int
    lag: int
    row: GroupRow


COLUMNS: Final = Columns[_Listed](
    lambda one: " ".join((f"{one.namespace}/{one.name}", one.type, one.state, *one.row.topics)),
    {
        "name": attrgetter("name", "namespace"),
        **{column: attrgetter(column) for column in ("type", "state", "members", "lag")},
    },
)


class GroupListing:
    """Lists groups with the permissions of the current principal, and loads no topic."""

    def __init__(self, broker: Broker, routing: Routing) -> None:
        self._broker = broker
        self._leaders = broker.parts.leaders
        self._routing = routing

    @reads("groups.list")
    async def list(self, tenant: str, namespace: str, page: PageRequest) -> GroupList:
        """Return a page of the groups of the cluster, of a tenant or of a tenant/namespace.

        A lag is a sum over brokers, so each broker sends all its rows, and they are sorted here.
        """
        COLUMNS.check(page)
        check_scope(tenant, namespace)
        prefix = f"{namespace or tenant}/" if namespace or tenant else ""

        async def coordinated(owner: Owner, name: str) -> tuple[str, CoordinatedGroups]:
            return name, await owner.inspection.groups.coordinated(prefix)

        reports, silent = await self._routing.at_every_broker(coordinated)
        unanswered = {name: one.problem for name, one in reports if one.problem}
        unanswered |= reasons_of(silent)
        coordinators = _current(one for _, report in reports for one in report.coordinators)
        partitions: Sequence[PartitionLags] = ()
        if coordinators:
            has_shares = any(row.type == SHARE for one in coordinators for row in one.groups)
            lags, silent = await self._routing.at_every_broker(
                lambda owner, _: owner.inspection.groups.lags(prefix, has_shares)
            )
            unanswered |= reasons_of(silent)
            partitions = _current(one for report in lags for one in report)
        found = COLUMNS.page_of(await _joined(coordinators, partitions), page)
        incomplete: dict[str, list[PartitionLags]] = {}
        for one in partitions:
            if not one.is_complete:
                incomplete.setdefault(base_name(one.topic), []).append(one)
        rows = await asyncio.gather(
            *(self._summary(x, incomplete, bool(unanswered)) for x in found.rows)
        )
        upper = {(_namespace(one.topic), name) for one in partitions for name in one.upper_bounds}
        rows = [replace(x, is_lag_upper_bound=(x.namespace, x.name) in upper) for x in rows]
        return GroupList(tuple(rows), replace(found.page, unanswered=unanswered))

    async def _summary(
        self, one: _Listed, incomplete: Mapping[str, Sequence[PartitionLags]], has_gaps: bool
    ) -> GroupSummary:
        topics, partitions = [], 0
        for topic, created_ms in zip(one.row.topics, one.row.topics_created_ms, strict=True):
            full = f"{PERSISTENT}{one.namespace}/{topic}"
            with suppress(TopicNotFound, InvalidTopicName):  # offsets outlive their topic
                if created_ms:
                    described = await self._leaders.describe(TopicName.parse(full))
                    if described.created_ms > created_ms:
                        continue
                    partitions += len(described.indexes)
                topics.append(topic)
                has_gaps = has_gaps or any(
                    one.name not in (x.subscriptions if one.type == SHARE else x.groups)
                    for x in incomplete.get(full, ())
                )
        has_gaps |= 0 < one.row.partitions < partitions  # as after a growth of its topic
        return GroupSummary(*one[:5], tuple(sorted(topics)), one.lag, not has_gaps)

    @reads("topics.stats")
    async def with_members(self, topics: Sequence[TopicStats]) -> Sequence[TopicStats]:
        """Add to the statistics of topics what the coordinators know about their groups.

        A group's state stays empty if a broker does not respond in time.
        """
        has_port = any(KAFKA in one.more_addresses for one in self._broker.directory.all())
        names = [one for one in map(TopicName.parse, (x.topic for x in topics)) if one.persistent]
        reports: Sequence[Sequence[TopicGroups]] = ()
        is_complete = not has_port

        async def ask(owner: Owner, _: str) -> Sequence[TopicGroups]:
            async with asyncio.timeout(MEMBERS_TIMEOUT_S):
                return await owner.inspection.groups.of_topics(wanted)

        if has_port:
            with suppress(MagnetarError, TimeoutError):
                async with asyncio.timeout(MEMBERS_TIMEOUT_S):
                    wanted = [one.base.full for one in names if await self._may_have_groups(one)]
                if wanted:
                    reports, silent = await self._routing.at_every_broker(ask)
                is_complete = not (wanted and silent)
        known: dict[str, dict[str, GroupStats]] = {}
        for report in (one for each in reports for one in each):
            known.setdefault(report.topic, {}).update((one.name, one) for one in report.groups)
        return [_with_groups(x, known.get(base_name(x.topic), {}), is_complete) for x in topics]

    async def _may_have_groups(self, topic: TopicName) -> bool:
        if not is_reserved(topic):
            for local in GROUP_TOPICS:
                if await self._leaders.exists(
                    TopicName(True, topic.tenant, topic.namespace, local)
                ):
                    return True
        return False


def _current[Report: (CoordinatorGroups, PartitionLags)](reports: Iterable[Report]) -> list[Report]:
    """Keep one report for each topic. That of its owner replaces one from its stored state."""
    found: dict[str, Report] = {}
    for one in reports:
        if one.loaded or one.topic not in found:
            found[one.topic] = one
    return list(found.values())


def _namespace(topic: str) -> str:
    return topic.removeprefix(PERSISTENT).rpartition("/")[0]


async def _joined(
    coordinators: Iterable[CoordinatorGroups], partitions: Iterable[PartitionLags]
) -> list[_Listed]:
    lags: dict[str, Counter[str]] = {}
    backlogs: dict[tuple[str, str], Counter[str]] = {}
    for one in partitions:
        namespace = _namespace(one.topic)
        if one.groups:
            lags.setdefault(namespace, Counter()).update(one.groups)
        if one.subscriptions:
            key = namespace, local_name(one.topic)
            backlogs.setdefault(key, Counter()).update(one.subscriptions)
    rows, none = [], Counter[str]()
    for coordinator in coordinators:
        await yield_to_loop()
        namespace = _namespace(coordinator.topic)
        for row in coordinator.groups:
            if row.type == SHARE:
                lag = sum(backlogs.get((namespace, x), none)[row.name] for x in row.topics)
            else:
                lag = lags.get(namespace, none)[row.name]
            rows.append(
                _Listed(
                    namespace=namespace,
                    name=row.name,
                    type=row.type,
                    state=row.state,
                    members=row.members,
                    lag=lag,
                    row=row,
                )
            )
    return rows


def _with_groups(
    stats: TopicStats, known: Mapping[str, GroupStats], is_complete: bool
) -> TopicStats:
    if not (known or stats.groups):
        return stats
    groups = {name: one for name, one in known.items() if one.members}
    for one in stats.groups:
        found = known.get(one.name) or GroupStats(one.name, state=EMPTY if is_complete else "")
        groups[one.name] = GroupStats(  # faster than `replace`
            one.name,
            one.backlog_messages,
            found.state,
            found.members,
            found.committed_ms,
            found.rebalances,
            one.lag,
            one.is_uncommitted,
        )
    if (index := TopicName.parse(stats.topic).partition) >= 0:
        groups = {
            name: replace(one, members=tuple(x for x in one.members if index in x.partitions))
            for name, one in groups.items()
        }
    return replace(stats, groups=tuple(groups[name] for name in sorted(groups)))
