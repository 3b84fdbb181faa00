"""The lag of all subscriptions, one subscription, and the actions that move or delete it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from broker.access.context import acting_as
from broker.access.rules import STATS
from broker.api.requests import SYSTEM
from broker.api.transactions import id_named_in
from broker.protocols.http.console.formats import parse_time
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    SUBSCRIPTION,
    Action,
    Call,
    Done,
    Page,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages import topic_charts
from broker.protocols.http.console.pages.topic_pages import consumer_listing
from broker.service.administration.backlogs import COLUMNS
from broker.service.administration.search.values import SearchQuery
from broker.service.doctor.findings import Code, counted
from magnetar.admin.backlog_values import SubscriptionBacklog
from magnetar.admin.inspection_values import Finding
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.admin.topic_values import SubscriptionStats, Where
from magnetar.enums import InitialPosition
from magnetar.errors import InvalidArgument


async def _stats(call: Call) -> SubscriptionStats:
    subscriptions = call.administration.topics.subscriptions
    return await subscriptions.stats(call.topic, call.resource.subscription)


def _page(call: Call) -> str:
    return url("subscription", topic=call.topic, subscription=call.resource.subscription)


async def _subscriptions(call: Call) -> Values:
    async def fetch(page: PageRequest) -> tuple[Sequence[SubscriptionBacklog], PageInfo]:
        found = await call.administration.backlogs.list(
            call.text("tenant"), call.text("namespace"), page, include_all=True
        )
        return found.subscriptions, found.page

    return {"backlogs": await Listing.fetched("backlogs", fetch, call.query, COLUMNS, "-backlog")}


async def _findings(call: Call, stats: SubscriptionStats) -> list[Finding]:
    if not (
        stats.backlog_messages and await call.may(STATS, replace(call.resource, subscription=""))
    ):
        return []
    api = call.administration
    found = await api.diagnosis.of_loaded(await api.topics.topics.stats(call.topic))
    own = (one for one in found if one.subscription == stats.name)
    return [one for one in own if one.code != Code.TRANSACTION_OPEN]  # which has its own banner


async def _subscription(call: Call) -> Values:
    stats = await _stats(call)
    columns = {"name": lambda one: one.name, "backlog": lambda one: one.backlog_messages}
    by_tag = {"tag": lambda one: one.tag, "messages": lambda one: one.messages}
    return {
        "stats": stats,
        "findings": await _findings(call, stats),
        **await topic_charts.of_subscription(call),
        "may_peek": await call.may("subscriptions.peek", call.resource),
        "skipped": Listing("skipped", stats.skipped_tags, call.query, by_tag, "-messages"),
        "transaction_in": id_named_in,
        "consumers": consumer_listing(call, ((stats.name, one) for one in stats.consumers)),
        "members": Listing("members", stats.members, call.query, columns),
    }


def _position(call: Call) -> Where:
    if (to := call.text("to")) in ("earliest", "latest"):
        return InitialPosition(to)
    if time_ms := parse_time(call.text("time"), call.broker.clock.wall_ms()):
        return time_ms
    raise InvalidArgument("enter the time to reset to, such as 30m or 2026-01-31 09:30")


async def _ask_to_reset(call: Call) -> Question:
    where, stats = _position(call), await _stats(call)
    before, after = stats.backlog_messages, 0
    if where is not InitialPosition.Latest:
        query = SearchQuery(since_ms=where if isinstance(where, int) else 0, delayed=False)
        with acting_as(SYSTEM):  # a role that may seek may not be allowed to search
            after = await call.administration.search.count(call.topic, query)
    effect = (
        f"At least {counted(before - after, 'message')} will never be delivered."
        if before > after
        else f"Consumers get at least {counted(after - before, 'message')} again."
    )
    return Question(
        f"Reset {stats.name}?",
        f"Its backlog changes from {before:,} to {counted(after, 'message')}. {effect}",
        "Reset",
    )


async def _reset(call: Call) -> Done:
    name = call.resource.subscription
    await call.administration.topics.subscriptions.seek(call.topic, name, _position(call))
    return Done(_page(call), f"Reset {name}.")


async def _ask_to_skip(call: Call) -> Question:
    wanted, name = call.number("messages"), (await _stats(call)).name
    topic = await call.administration.topics.topics.stats(call.topic)
    skipped = sum(
        min(wanted, one.backlog_messages)
        for part in topic.partitions or (topic,)
        for each in part.subscriptions
        for one in each.members or (each,)
        if each.name == name
    )
    return Question(
        f"Skip messages of {name}?",
        f"{counted(skipped, 'message')} will never be delivered to this subscription.",
        "Skip",
    )


async def _skip(call: Call) -> Done:
    skipped = await call.administration.topics.subscriptions.skip(
        call.topic, call.resource.subscription, call.number("messages")
    )
    return Done(_page(call), f"Skipped {counted(skipped, 'message')}.")


async def _ask_to_delete(call: Call) -> Question:
    stats = await _stats(call)
    consumers = counted(len({one.name for one in stats.consumers}), "consumer")
    return Question(
        f"Delete the subscription {stats.name}?",
        f"This gives up its backlog of {counted(stats.backlog_messages, 'message')}, and"
        f" disconnects {consumers}. It cannot be undone.",
        "Delete subscription",
    )


async def _delete(call: Call) -> Done:
    name = call.resource.subscription
    await call.administration.topics.subscriptions.delete(call.topic, name, force=True)
    return Done(url("topic", topic=call.topic), f"Deleted the subscription {name}.")


PAGES: Final = (
    Page("subscriptions", "cluster.diagnose", _subscriptions),
    Page("subscription", "subscriptions.stats", _subscription, SUBSCRIPTION),
)
ACTIONS: Final = (
    Action("reset", "subscriptions.seek", _reset, SUBSCRIPTION, _ask_to_reset),
    Action("skip", "subscriptions.skip", _skip, SUBSCRIPTION, _ask_to_skip),
    Action("delete-subscription", "subscriptions.delete", _delete, SUBSCRIPTION, _ask_to_delete),
)
