"""Broadcast subscriptions: a group of members, each a subscription with a position of its own."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from broker.conversation import OpenConsumer, SubscriptionKind
from broker.state.subscription_name import check_name, group_of, member_name
from broker.subscriptions.by_name import Subscriptions
from magnetar.errors import ConsumerBusy


def named(request: OpenConsumer, existing: Subscriptions[Any]) -> OpenConsumer:
    """Put the internal subscription name into the request. A group and a subscription cannot share
    a name. Raises InvalidArgument or ConsumerBusy."""
    name = request.subscription
    if request.kind is SubscriptionKind.BROADCAST:
        own = member_name(name, request.consumer_name)
        if name in existing:
            raise ConsumerBusy(
                f"subscription {name!r} is not a broadcast group; use another name, or delete it"
                " first"
            )
        return replace(request, subscription=own)
    check_name("a subscription name", name)
    if name not in existing and (members := existing.members_of(name)):
        raise ConsumerBusy(
            f"subscription {name!r} is a broadcast group of {len(members)} members: use another"
            " name, or delete it first"
        )
    return request


def shown_names(existing: Iterable[str]) -> list[str]:
    """The names that clients use; a group is listed once."""
    return sorted({group_of(name) for name in existing})
