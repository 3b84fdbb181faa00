"""Broadcast groups, in which every member gets every message through its own subscription."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from broker.api.requests import OpenConsumer, SubscriptionKind
from broker.topic.state.subscription_name import check_name, group_of, member_name, member_of
from broker.topic.subscriptions.by_name import Subscriptions
from magnetar.errors import ConsumerBusy


def with_internal_name(request: OpenConsumer, existing: Subscriptions[Any]) -> OpenConsumer:
    """Return the request with the subscription name that the broker uses internally.

    The internal name differs for a member of a broadcast group, because each member has its own
    subscription. Raises InvalidArgument for an invalid request. Raises ConsumerBusy if a broadcast
    group and an ordinary subscription would have the same name.
    """
    if request.kind is SubscriptionKind.BROADCAST:
        own = member_name(request.subscription, request.consumer_name)
        request = replace(request, subscription=own)
    else:
        check_name("a subscription name", request.subscription)
    check_free(request.subscription, existing)
    return request


def check_free(name: str, existing: Subscriptions[Any]) -> None:
    """Raise ConsumerBusy if a broadcast group and a subscription would share this name."""
    if member_of(name):
        if group_of(name) in existing:
            raise ConsumerBusy(
                f"name conflict: the existing subscription {group_of(name)!r} is not a broadcast"
                " group; use another name, or delete that subscription first"
            )
    elif name not in existing and (members := existing.members_of(name)):
        raise ConsumerBusy(
            f"name conflict: subscription {name!r} is a broadcast group of {len(members)} members;"
            " use another name, or delete the group first"
        )


def shown_names(existing: Iterable[str]) -> list[str]:
    """Return the subscription names that clients see, with each broadcast group listed once."""
    return sorted({group_of(name) for name in existing})
