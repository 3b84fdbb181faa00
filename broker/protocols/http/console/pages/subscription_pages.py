"""The lag of all subscriptions, one subscription, and the actions that move or delete it."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.api.transactions import id_named_in
from broker.protocols.http.console import formats
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    LATER_MESSAGES,
    SUBSCRIPTION,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages import topic_charts
from broker.protocols.http.console.pages.topic_pages import consumer_listing
from broker.service.administration import operations as ops
from broker.service.administration.subscriptions.backlogs import COLUMNS
from broker.service.doctor.findings import FindingCode, counted
from magnetar.admin.backlog_values import DiscardPreview, SubscriptionBacklog
from magnetar.admin.bounds import bound_of, up_to
from magnetar.admin.inspection_values import Finding
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.admin.topic_values import SubscriptionStats, Where
from magnetar.enums import InitialPosition
from magnetar.errors import InvalidArgument, MagnetarError

NOTHING_TO_REPLAY: Final = (
    "No consumed message is stored from there on. A topic keeps them for a replay only as long as"
    " its policy retention_minutes says."
)
_ENDS: Final = {InitialPosition.Earliest: "the earliest message", InitialPosition.Latest: "the end"}


async def _stats(call: PageCall) -> SubscriptionStats:
    subscriptions = call.administration.subscriptions
    return await subscriptions.stats(call.topic, call.resource.subscription)


def _page(call: PageCall) -> str:
    return url("subscription", topic=call.topic, subscription=call.resource.subscription)


async def _subscriptions(call: PageCall) -> Values:
    async def fetch(page: PageRequest) -> tuple[Sequence[SubscriptionBacklog], PageInfo]:
        found = await call.administration.backlogs.list(
            call.text("tenant"), call.text("namespace"), page, include_all=True
        )
        return found.subscriptions, found.page

    return {"backlogs": await Listing.fetched("backlogs", fetch, call.query, COLUMNS, "-backlog")}


async def _findings(call: PageCall, stats: SubscriptionStats) -> list[Finding]:
    if not (
        stats.backlog_messages
        and await call.may(ops.Topics.stats, replace(call.resource, subscription=""))
    ):
        return []
    api = call.administration
    found = await api.diagnosis.of_loaded(await api.topics.stats(call.topic))
    own = (one for one in found if one.subscription == stats.name)
    return [
        one for one in own if one.code != FindingCode.TRANSACTION_OPEN
    ]  # which has its own banner


async def _subscription(call: PageCall) -> Values:
    stats = await _stats(call)
    columns = {"name": lambda one: one.name, "backlog": lambda one: one.backlog_messages}
    by_tag = {"tag": lambda one: one.tag, "messages": lambda one: one.messages}
    return {
        "stats": stats,
        "findings": await _findings(call, stats),
        **await topic_charts.of_subscription(call),
        "may_peek": await call.may(ops.Subscriptions.peek, call.resource),
        "skipped": Listing("skipped", stats.skipped_tags, call.query, by_tag, "-messages"),
        "transaction_in": id_named_in,
        "consumers": consumer_listing(call, ((stats.name, one) for one in stats.consumers)),
        "members": Listing("members", stats.members, call.query, columns),
    }


def _position(call: PageCall) -> InitialPosition | int:
    if (to := call.text("to")) in ("earliest", "latest"):
        if call.text("time"):
            raise InvalidArgument(
                f"a reset to {_ENDS[InitialPosition(to)]} takes no time; choose a reset to a time,"
                " or empty that field"
            )
        return InitialPosition(to)
    if time_ms := formats.parse_time(call.text("time"), call.broker.clock.wall_ms()):
        return time_ms
    raise InvalidArgument("enter the time to reset to, such as 30m or 2026-01-31 09:30")


def _named(where: InitialPosition | int) -> str:
    return _ENDS[where] if isinstance(where, InitialPosition) else formats.time(where)


def _is_end(call: PageCall, where: Where) -> bool:
    is_future = isinstance(where, int) and where > call.broker.clock.wall_ms()
    return is_future or where is InitialPosition.Latest


def _backlog(stats: SubscriptionStats) -> int:
    """Return the backlog, which for a broadcast group is the sum of its members'."""
    return sum(one.backlog_messages for one in stats.members or (stats,))


def _counted_backlog(stats: SubscriptionStats) -> str:
    return bound_of(stats.lag) + counted(_backlog(stats), "message")


def _counted_in(preview: DiscardPreview, messages: int) -> str:
    return up_to(preview, messages) + counted(messages, "message")


async def _discard(call: PageCall, discard: Callable[[], Awaitable[int]]) -> str:
    """Discard messages, and say how many of them consumers lose."""
    words = ""
    with suppress(MagnetarError):
        words = bound_of((await _stats(call)).lag)
    return words + counted(await discard(), "message")


async def _effect_of_reset(call: PageCall, where: Where) -> str:
    """A reset can both discard old messages and repeat newer ones, so it has two numbers."""
    try:
        found = await call.administration.subscriptions.preview_discard(
            call.topic, call.resource.subscription, seek_to=where
        )
    except MagnetarError:  # a reset may cure a damaged topic
        most = 0 if where is InitialPosition.Earliest else _backlog(await _stats(call))
        return (
            f"{'Up to ' * bool(most)}{counted(most, 'message')} will never be delivered, and"
            " consumers may get others again."
        )
    is_in_vain = not (found.skipped_messages or found.repeated_messages or _is_end(call, where))
    return (
        f"{_counted_in(found, found.skipped_messages).capitalize()} will never be delivered, and"
        f" consumers get {_counted_in(found, found.repeated_messages)} again."
    ) + f" {NOTHING_TO_REPLAY}" * is_in_vain


async def _ask_to_reset(call: PageCall) -> Question:
    where, stats = _position(call), await _stats(call)
    backlog = _counted_backlog(stats)
    later = f" {LATER_MESSAGES}" * _is_end(call, where)
    return Question(
        f"Reset {stats.name} to {_named(where)}?",
        f"Its backlog is {backlog}. {await _effect_of_reset(call, where)}{later}",
        "Reset",
        {} if isinstance(where, InitialPosition) else {"time": formats.exact_time(where)},
    )


async def _reset(call: PageCall) -> Done:
    name, where = call.resource.subscription, _position(call)
    effect = ""
    with suppress(MagnetarError):
        effect = f" {await _effect_of_reset(call, where)}"
    await call.administration.subscriptions.seek(call.topic, name, where)
    return Done(_page(call), f"Reset {name} to {_named(where)}.{effect}")


async def _ask_to_skip(call: PageCall) -> Question:
    wanted, stats = call.number("messages"), await _stats(call)
    name = stats.name
    topic = await call.administration.topics.stats(call.topic)
    skipped = sum(
        min(wanted, one.backlog_messages)
        for part in topic.partitions or (topic,)
        for each in part.subscriptions
        for one in each.members or (each,)
        if each.name == name
    )
    in_each = " in each partition" * bool(topic.partitions)
    lost = (bound_of(stats.lag) + counted(skipped, "message")).capitalize()
    return Question(
        f"Skip the next {counted(wanted, 'message')} of {name}{in_each}?",
        f"{lost} will never be delivered to this subscription. The skip begins where the"
        " subscription is when you confirm, and can include newer messages.",
        "Skip",
    )


async def _skip(call: PageCall) -> Done:
    skip, name = call.administration.subscriptions.skip, call.resource.subscription
    lost = await _discard(call, partial(skip, call.topic, name, call.number("messages")))
    return Done(_page(call), f"Skipped {lost}.")


async def _ask_to_clear(call: PageCall) -> Question:
    name, lost = call.resource.subscription, "The whole backlog"
    with suppress(MagnetarError):  # clearing may cure a damaged topic
        found = await call.administration.subscriptions.preview_discard(call.topic, name)
        lost = _counted_in(found, found.skipped_messages).capitalize()
    return Question(
        f"Clear the backlog of {name}?",
        f"{lost} will never be delivered to this subscription. {LATER_MESSAGES}",
        "Clear backlog",
    )


async def _clear(call: PageCall) -> Done:
    name = call.resource.subscription
    clear = call.administration.subscriptions.clear_backlog
    lost = await _discard(call, partial(clear, call.topic, name))
    return Done(_page(call), f"Cleared the backlog of {name}. This discarded {lost}.")


async def _with_queue(call: PageCall) -> str:
    """Name the queue that ends with the subscription, if there is one."""
    if call.resource.subscription == QUEUE_SUBSCRIPTION:
        with suppress(MagnetarError):
            if queue := (await call.administration.topics.stats(call.topic)).queue:
                return f" and the queue {queue}"
    return ""


async def _ask_to_delete(call: PageCall) -> Question:
    stats = await _stats(call)
    consumers = counted(len({one.name for one in stats.consumers}), "consumer")
    return Question(
        f"Delete the subscription {stats.name}{await _with_queue(call)}?",
        f"This gives up its backlog of {_counted_backlog(stats)}, and"
        f" disconnects {consumers}. It cannot be undone.",
        "Delete subscription",
    )


async def _delete(call: PageCall) -> Done:
    name, lost, queue = call.resource.subscription, "", await _with_queue(call)
    with suppress(MagnetarError):
        lost = f" This discarded {_counted_backlog(await _stats(call))}."
    await call.administration.subscriptions.delete(call.topic, name, force=True)
    return Done(url("topic", topic=call.topic), f"Deleted the subscription {name}{queue}.{lost}")


PAGES: Final = (
    ConsolePage("subscriptions", ops.BacklogListing.list, _subscriptions),
    ConsolePage("subscription", ops.Subscriptions.stats, _subscription, SUBSCRIPTION),
)
ACTIONS: Final = (
    Action("reset", ops.Subscriptions.seek, _reset, SUBSCRIPTION, _ask_to_reset),
    Action("skip", ops.Subscriptions.skip, _skip, SUBSCRIPTION, _ask_to_skip),
    Action("clear-backlog", ops.Subscriptions.clear_backlog, _clear, SUBSCRIPTION, _ask_to_clear),
    Action("delete-subscription", ops.Subscriptions.delete, _delete, SUBSCRIPTION, _ask_to_delete),
)
