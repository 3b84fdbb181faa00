"""Lists the subscriptions, queues and groups of all topics by lag, without loading any topic."""

import heapq
import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, cast

from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.features.groups.feature import GROUP
from broker.service.administration.cluster.local_inspection import visible
from broker.service.administration.groups.listing import GroupListing
from broker.service.administration.operation import reads
from broker.service.administration.paging import STILL_LISTING, Columns, reasons_of
from broker.service.administration.queues.lists import QueueLists
from broker.service.administration.routing import Owner, Routing, Silent
from broker.service.administration.topics.listing import check_scope
from broker.service.administration.topics.loading_topics import LOAD_WAIT_S, STILL_LOADING
from broker.service.broker import Broker
from broker.service.monitoring import lags
from broker.service.monitoring.inventory import InventoryTopic
from broker.service.monitoring.usage import base_name
from broker.topic.lag_meter import sum_of_lags
from broker.topic.retention.holds import SUBSCRIPTION
from broker.topic.state.subscription_name import group_of, member_of
from magnetar.admin.admin import Admin
from magnetar.admin.backlog_values import BacklogList, SubscriptionBacklog
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.admin.topic_values import GroupStats, Lag, TopicStats
from serverlib.in_turns import in_turns

MAX_ROWS: Final = 20_000
"""The number of rows with a backlog that one broker contributes. It keeps the largest."""
MAX_CAUGHT_UP_ROWS: Final = 2_000
"""The number of rows without a backlog that it adds. It keeps the busiest."""
TOO_MANY_CAUGHT_UP: Final = "it sent only the busiest of those without a backlog; search"
_UNKNOWN: Final = Lag()

_Key = tuple[str, str, str, str]


def _text_of(row: SubscriptionBacklog) -> str:
    return f"{base_name(row.topic)} {row.subscription} {row.member}"


def _key_of(row: SubscriptionBacklog) -> _Key:
    return row.topic, row.subscription, row.member, row.kind or SUBSCRIPTION.code


def _lag_of(row: SubscriptionBacklog) -> Lag:
    return row.lag or _UNKNOWN


COLUMNS: Final = Columns[SubscriptionBacklog](
    _text_of,
    {
        "topic": _key_of,
        "subscription": lambda row: row.subscription,
        "backlog": lambda row: row.backlog_messages,
        "consumers": lambda row: row.consumers,
        "age": lambda row: -(_lag_of(row).oldest_backlog_ms or math.inf),
        "published": lambda row: _lag_of(row).published_per_second,
        "acknowledged": lambda row: _lag_of(row).acknowledged_per_second,
        "failed": lambda row: _lag_of(row).failed_per_second,
        "drain": lambda row: math.inf if (found := _lag_of(row).drain_seconds) is None else found,
    },
)


class BacklogListing:
    """Lists the topics whose statistics the current principal may see."""

    def __init__(
        self, broker: Broker, routing: Routing, groups: GroupListing, queues: QueueLists
    ) -> None:
        self._broker = broker
        self._routing = routing
        self._groups = groups
        self._queues = queues

    @reads("cluster.diagnose")
    async def list(
        self,
        tenant: str,
        namespace: str,
        page: PageRequest,
        *,
        include_all: bool = False,
        only_here: bool = False,
    ) -> BacklogList:
        """Return a page, or with `only_here` this broker's matching rows of each partition."""
        COLUMNS.check(page)
        check_scope(tenant, namespace)
        scope = namespace or tenant
        prefix = f"{scope}/" if scope else ""
        if only_here:
            own = await self._own_rows(prefix, page.search)
            shown = (row for row in own.subscriptions if include_all or _is_default(row))
            return _relevant(replace(own, subscriptions=tuple(shown)), include_all)

        async def part_of(broker: Owner, name: str) -> BacklogList:
            if name == self._broker.settings.broker_id:
                return _relevant(await self._own_rows(prefix, page.search), include_all)
            # A partition without a backlog adds to the rates of the others.
            part = await cast(Admin, broker).subscriptions.backlogs(
                tenant=tenant, namespace=namespace, page=page, include_all=True
            )
            return _relevant(part, include_all)

        parts, silent = await self._routing.at_every_broker(part_of)
        unanswered = reasons_of(silent)
        for part in parts:
            unanswered.update(part.page.unanswered)
        summed = await _summed(parts)
        found = await self._with_members(summed) if include_all else [*filter(_is_default, summed)]
        rows, info = COLUMNS.page_of(found, replace(page, sort=page.sort or "-backlog"))
        return BacklogList(
            await self._with_queues(rows, silent), replace(info, unanswered=unanswered)
        )

    async def _with_members(
        self, rows: Sequence[SubscriptionBacklog]
    ) -> Sequence[SubscriptionBacklog]:
        """Count the members of the groups, which only their coordinators know."""
        groups: dict[str, tuple[GroupStats, ...]] = {}
        for row in rows:
            if row.kind == GROUP.code:
                groups[row.topic] = (*groups.get(row.topic, ()), GroupStats(row.subscription))
        if not groups:
            return rows
        topics = [TopicStats(topic, groups=found) for topic, found in groups.items()]
        members = {
            (topic.topic, group.name): len(group.members)
            for topic in await self._groups.with_members(topics)
            for group in topic.groups
        }
        return [
            replace(row, consumers=members.get((row.topic, row.subscription), 0))
            if row.kind == GROUP.code
            else row
            for row in rows
        ]

    async def _with_queues(
        self, rows: tuple[SubscriptionBacklog, ...], silent: Silent
    ) -> tuple[SubscriptionBacklog, ...]:
        if not (topics := {row.topic for row in rows if _may_be_queue(row)}):
            return rows
        queues = await self._queues.of_topics(topics, silent)
        return tuple(
            replace(row, queue=queues[row.topic][1].name)
            if row.topic in queues and _may_be_queue(row)
            else row
            for row in rows
        )

    async def _own_rows(self, prefix: str, search: str) -> BacklogList:
        broker = self._broker
        rows: list[SubscriptionBacklog] = []
        await lags.read_ages(
            [x async for x in visible(broker.registry.all(), prefix, broker.access)]
        )
        unloaded = await broker.stored_states.unloaded()
        problem = "" if broker.inventory.complete else STILL_LISTING
        loading = await broker.registry.wait_for_loads(lambda _: True, LOAD_WAIT_S)
        async for _ in visible(map(InventoryTopic, loading), prefix, broker.access):
            problem = STILL_LOADING
        loaded = {topic.name: topic for topic in broker.registry.all()}
        async for topic in visible(loaded.values(), prefix, broker.access):
            rows += (_row(topic.name, one, is_loaded=True) for one in lags.of_loaded(topic))
        others = (listed for listed in unloaded if listed.name not in loaded)
        async for listed in visible(others, prefix, broker.access):
            state = listed.unloaded
            if state is not None:
                rows += (_row(listed.name, one, is_loaded=False) for one in lags.of_unloaded(state))
            if (
                state is None
                or sum(row.messages for row in state.backlogs) < state.backlog_messages
            ):
                problem = (
                    f"some backlogs are unknown until their topic is loaded, as in {listed.name}"
                )
        wanted = search.casefold()
        rows = [row async for row in in_turns(rows) if wanted in _text_of(row).casefold()]
        kept, problem = _bounded(rows, problem)
        unanswered: dict[str, str] = {broker.settings.broker_id: problem} if problem else {}
        return BacklogList(kept, PageInfo(len(kept), len(kept), unanswered))


def _is_default(row: SubscriptionBacklog) -> bool:
    """Return whether a row is listed without `include_all`."""
    return row.kind != GROUP.code and row.backlog_messages > 0


def _may_be_queue(row: SubscriptionBacklog) -> bool:
    return row.kind != GROUP.code and row.subscription == QUEUE_SUBSCRIPTION


def _relevant(part: BacklogList, include_all: bool) -> BacklogList:
    """Remove the warning that concerns only the rows of `include_all`, unless that is set."""
    ignored = () if include_all else (TOO_MANY_CAUGHT_UP,)
    reasons = {name: why for name, why in part.page.unanswered.items() if why not in ignored}
    return replace(part, page=replace(part.page, unanswered=reasons))


def _bounded(
    rows: Sequence[SubscriptionBacklog], problem: str
) -> tuple[tuple[SubscriptionBacklog, ...], str]:
    """Return the rows within the limits, and the main reason why any are missing."""
    behind = [row for row in rows if row.backlog_messages]
    caught_up = [row for row in rows if not row.backlog_messages]
    if len(caught_up) > MAX_CAUGHT_UP_ROWS:
        caught_up = heapq.nlargest(MAX_CAUGHT_UP_ROWS, caught_up, key=COLUMNS.keys["acknowledged"])
        problem = problem or TOO_MANY_CAUGHT_UP
    if len(behind) > MAX_ROWS:
        behind = heapq.nlargest(MAX_ROWS, behind, key=COLUMNS.keys["backlog"])
        problem = f"it sent only its {MAX_ROWS:,} largest backlogs; search, or give a namespace"
    return (*behind, *caught_up), problem


def _row(topic: str, one: lags.LagSubject, *, is_loaded: bool) -> SubscriptionBacklog:
    is_group = one.kind == GROUP.code
    return SubscriptionBacklog(
        topic=topic,
        subscription=one.name if is_group else group_of(one.name),
        member="" if is_group else member_of(one.name),
        backlog_messages=one.backlog_messages,
        unacknowledged_messages=one.unacknowledged_messages,
        consumers=one.consumers,
        loaded=is_loaded,
        kind=one.kind,
        lag=one.lag(),
    )


async def _summed(parts: Sequence[BacklogList]) -> list[SubscriptionBacklog]:
    """Sum the partitions. One that two brokers report while it moves is counted once."""
    current: dict[_Key, SubscriptionBacklog] = {}
    async for row in in_turns(row for part in parts for row in part.subscriptions):
        if row.loaded or _key_of(row) not in current:
            current[_key_of(row)] = row
    partitions: dict[_Key, list[SubscriptionBacklog]] = {}
    async for key, row in in_turns(current.items()):
        partitions.setdefault((base_name(row.topic), *key[1:]), []).append(row)
    return [
        SubscriptionBacklog(
            topic=topic,
            subscription=name,
            member=member,
            backlog_messages=sum(row.backlog_messages for row in rows),
            unacknowledged_messages=sum(row.unacknowledged_messages for row in rows),
            consumers=max(row.consumers for row in rows),
            loaded=any(row.loaded for row in rows),
            kind=kind,
            lag=sum_of_lags([row.lag for row in rows]) if rows[1:] else rows[0].lag,
        )
        async for (topic, name, member, kind), rows in in_turns(partitions.items())
    ]
