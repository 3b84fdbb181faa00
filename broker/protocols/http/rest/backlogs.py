"""Routes that act on all topics or subscriptions of a namespace."""

import contextlib
from collections.abc import AsyncIterator
from typing import Final

from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.errors import SubscriptionNotFound, TopicNotFound
from magnetar.topic import TopicName

ROUTES: Final = RouteTable()
NAMESPACE: Final = "/admin/v2/namespaces/{tenant}/{namespace}"


async def _topics(call: Call) -> AsyncIterator[str]:
    page = ""
    while True:
        found = await call.administration.topics.list(call.namespace, page=page)
        for topic in found.topics:
            yield topic.name
        page = found.next_page
        if not page:
            return


async def _subscriptions(call: Call) -> AsyncIterator[tuple[str, str]]:
    """Yield the (topic, subscription) pairs of the namespace.

    If the request path names a subscription, yield only the pairs with that subscription name.
    """
    wanted = call.path.get("subscription")
    async for topic in _topics(call):
        try:
            names = await call.administration.subscriptions.list(topic)
        except TopicNotFound:  # deleted meanwhile
            continue
        for name in names:
            if wanted in (None, name):
                yield topic, name


@ROUTES.add("PUT", f"{NAMESPACE}/unload", ops.Topics.unload)
async def _unload(call: Call) -> None:
    """Unload all topics of a namespace."""
    async for topic in _topics(call):
        if TopicName.parse(topic).persistent:
            with contextlib.suppress(TopicNotFound):
                await call.administration.topics.unload(topic)


@ROUTES.add("POST", f"{NAMESPACE}/clearBacklog", ops.Subscriptions.clear_backlog)
@ROUTES.add(
    "POST",
    f"{NAMESPACE}/clearBacklog/{{subscription}}",
    ops.Subscriptions.clear_backlog,
    summary="Clear the backlog of one subscription on all topics of a namespace",
)
async def _clear(call: Call) -> None:
    """Clear the backlog of all subscriptions in a namespace."""
    async for topic, subscription in _subscriptions(call):
        try:
            await call.administration.subscriptions.clear_backlog(topic, subscription)
        except SubscriptionNotFound, TopicNotFound:
            continue


@ROUTES.add("POST", f"{NAMESPACE}/unsubscribe/{{subscription}}", ops.Subscriptions.delete)
async def _unsubscribe(call: Call) -> None:
    """Delete a subscription from all topics of a namespace."""
    async for topic, subscription in _subscriptions(call):
        try:
            await call.administration.subscriptions.delete(topic, subscription)
        except SubscriptionNotFound, TopicNotFound:
            continue
