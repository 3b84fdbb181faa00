"""Finds the messages that new limits of queues, or the deletion of an exchange, discard."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from magnetar.cli.admin.discards import Count, backlog_of, is_unreachable
from magnetar.errors import MagnetarError
from magnetar.topic import TopicName

if TYPE_CHECKING:
    from magnetar.admin.exchange_values import QueuePolicy
    from magnetar.admin.sync import Admin

MAX_DELAYED_EXCHANGES: Final = 10_000
_EXCHANGE_PREFIX: Final = "__exchange-"
_LOSS: Final = re.compile(r"queue .* waiting message")


def losses_of_import(
    admin: Admin, definitions: Mapping[str, Any], vhosts: Mapping[str, str]
) -> list[str]:
    """Return a sentence for each loss. Raises ConnectionFailed if no broker is reachable."""
    try:
        report = admin.exchanges.import_definitions(definitions, vhosts=vhosts, dry_run=True)
    except MagnetarError as error:
        if is_unreachable(error):
            raise
        return []  # the change itself reports its errors
    return [text for text in report["notes"] if _LOSS.match(text)]


def losses_of_policy(admin: Admin, policy: QueuePolicy, namespace: str) -> list[str]:
    """Like `losses_of_import`, for one policy."""
    place = {"vhost": "/", "name": policy.name}
    rules = {
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "priority": policy.priority,
        "definition": policy.definition,
    }
    definitions: dict[str, Any] = {"policies": [place | rules]}
    if policy.is_operator:
        definitions = {"parameters": [{**place, "component": "operator_policy", "value": rules}]}
    return losses_of_import(admin, definitions, {"/": namespace})


def delayed_in_exchange(admin: Admin, exchange: str, namespace: str) -> Count:
    """Count the messages that wait in the internal topic of a delayed exchange."""
    if admin.exchanges.get(exchange, namespace=namespace).type != "x-delayed-message":
        return Count(0)
    page = admin.topics.list(
        namespace, f"{_EXCHANGE_PREFIX}*", page_size=MAX_DELAYED_EXCHANGES, include_internal=True
    )
    for topic in page.topics:
        if unquote(TopicName.parse(topic.name).local) == _EXCHANGE_PREFIX + exchange:
            stats = admin.topics.stats(topic.name)
            return Count(stats.scheduled_messages + sum(map(backlog_of, stats.subscriptions)))
    return Count(None)  # the topic of a very long name has a shortened one
