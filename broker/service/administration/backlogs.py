"""Lists the subscriptions of all topics by backlog, without loading any topic."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, cast

from broker.service.administration.listing import check_scope
from broker.service.administration.loading_topics import LOAD_WAIT_S, STILL_LOADING
from broker.service.administration.local_inspection import visible
from broker.service.administration.paging import STILL_LISTING, Columns, reasons_of
from broker.service.administration.routing import Owner, Routing
from broker.service.broker import Broker
from broker.service.monitoring.inventory import InventoryTopic
from broker.service.monitoring.usage import base_name
from broker.topic.state.subscription_name import group_of, member_of
from broker.topic.topic import Topic
from magnetar.admin.admin import Admin
from magnetar.admin.backlog_values import BacklogList, SubscriptionBacklog
from magnetar.admin.pages import PageInfo, PageRequest
from metadata.unloaded_state import UnloadedState
from serverlib.in_turns import in_turns

MAX_ROWS: Final = 20_000
"""The number of rows that one broker contributes. It keeps the largest."""
OUTDATED: Final = "it runs release 0.4 or older, which lacks this call; upgrade it"


def _text_of(row: SubscriptionBacklog) -> str:
    return f"{base_name(row.topic)} {row.subscription} {row.member}"


COLUMNS: Final = Columns[SubscriptionBacklog](
    _text_of,
    {
        "topic": lambda row: (row.topic, row.subscription, row.member),
        "subscription": lambda row: row.subscription,
        "backlog": lambda row: row.backlog_messages,
        "consumers": lambda row: row.consumers,
    },
)


class BacklogListing:
    """Lists the topics whose statistics the current principal may see."""

    def __init__(self, broker: Broker, routing: Routing) -> None:
        self._broker = broker
        self._routing = routing

    async def list(
        self, tenant: str, namespace: str, page: PageRequest, *, only_here: bool = False
    ) -> BacklogList:
        """Return a page, or with `only_here` this broker's matching rows of each partition."""
        COLUMNS.check(page)
        check_scope(tenant, namespace)
        scope = namespace or tenant
        prefix = f"{scope}/" if scope else ""
        if only_here:
            return await self._own_rows(prefix, page.search)

        async def part_of(broker: Owner, name: str) -> BacklogList:
            if name == self._broker.settings.broker_id:
                return await self._own_rows(prefix, page.search)
            subscriptions = cast(Admin, broker).subscriptions
            return await subscriptions.backlogs(tenant=tenant, namespace=namespace, page=page)

        parts, silent = await self._routing.at_every_broker(part_of)
        unanswered = reasons_of(silent) | dict.fromkeys(silent.outdated, OUTDATED)
        for part in parts:
            unanswered.update(part.page.unanswered)
        rows, info = COLUMNS.page_of(
            await _summed(parts), replace(page, sort=page.sort or "-backlog")
        )
        return BacklogList(rows, replace(info, unanswered=unanswered))

    async def _own_rows(self, prefix: str, search: str) -> BacklogList:
        broker = self._broker
        rows: list[SubscriptionBacklog] = []
        unloaded = await broker.stored_states.unloaded()
        problem = "" if broker.inventory.complete else STILL_LISTING
        loading = await broker.registry.wait_for_loads(lambda _: True, LOAD_WAIT_S)
        async for _ in visible(map(InventoryTopic, loading), prefix, broker.access):
            problem = STILL_LOADING
        loaded = {topic.name: topic for topic in broker.registry.all()}
        async for topic in visible(loaded.values(), prefix, broker.access):
            rows += _of_loaded(topic)
        others = (listed for listed in unloaded if listed.name not in loaded)
        async for listed in visible(others, prefix, broker.access):
            state = listed.unloaded
            if state is not None:
                rows += _of_unloaded(listed.name, state)
            if (
                state is None
                or sum(row.messages for row in state.backlogs) < state.backlog_messages
            ):
                problem = (
                    f"some backlogs are unknown until their topic is loaded, as in {listed.name}"
                )
        wanted = search.casefold()
        rows = [row async for row in in_turns(rows) if wanted in _text_of(row).casefold()]
        if len(rows) > MAX_ROWS:
            rows = heapq.nlargest(MAX_ROWS, rows, key=COLUMNS.keys["backlog"])
            problem = f"it sent only its {MAX_ROWS:,} largest backlogs; search, or give a namespace"
        unanswered: dict[str, str] = {broker.settings.broker_id: problem} if problem else {}
        return BacklogList(tuple(rows), PageInfo(len(rows), len(rows), unanswered))


def _of_loaded(topic: Topic) -> Iterator[SubscriptionBacklog]:
    for subscription in topic.state.subscriptions.values():
        if messages := subscription.backlog_messages:
            yield SubscriptionBacklog(
                topic=topic.name,
                subscription=group_of(subscription.name),
                member=member_of(subscription.name),
                backlog_messages=messages,
                unacknowledged_messages=subscription.messages_in_flight,
                consumers=len(subscription.consumers),
                loaded=True,
            )


def _of_unloaded(topic: str, state: UnloadedState) -> Iterator[SubscriptionBacklog]:
    for name, messages, _ in state.backlogs:
        yield SubscriptionBacklog(
            topic=topic,
            subscription=group_of(name),
            member=member_of(name),
            backlog_messages=messages,
        )


async def _summed(parts: Sequence[BacklogList]) -> list[SubscriptionBacklog]:
    """Sum the partitions. One that two brokers report while it moves is counted once."""
    current: dict[tuple[str, str, str], SubscriptionBacklog] = {}
    async for row in in_turns(row for part in parts for row in part.subscriptions):
        key = (row.topic, row.subscription, row.member)
        if row.loaded or key not in current:
            current[key] = row
    sums: dict[tuple[str, str, str], SubscriptionBacklog] = {}
    async for row in in_turns(current.values()):
        key = (base_name(row.topic), row.subscription, row.member)
        before = sums.get(key) or SubscriptionBacklog(*key)
        sums[key] = SubscriptionBacklog(
            *key,
            backlog_messages=before.backlog_messages + row.backlog_messages,
            unacknowledged_messages=before.unacknowledged_messages + row.unacknowledged_messages,
            consumers=max(before.consumers, row.consumers),
            loaded=before.loaded or row.loaded,
        )
    return [*sums.values()]
