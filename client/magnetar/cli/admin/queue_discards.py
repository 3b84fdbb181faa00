"""Finds the messages that new limits of queues, or the deletion of an exchange, discard."""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from magnetar.cli.admin.discards import Count, backlog_of, is_unreachable
from magnetar.errors import InvalidArgument, MagnetarError, ResourceNotFound
from magnetar.topic import TopicName

if TYPE_CHECKING:
    from magnetar.admin.exchange_values import QueuePolicy
    from magnetar.admin.sync import Admin

MAX_DELAYED_EXCHANGES: Final = 10_000
_EXCHANGE_PREFIX: Final = "__exchange-"
_LIMITS: Final = ("x-expires", "x-max-length", "x-max-length-bytes", "x-message-ttl")
_LOSS: Final = re.compile(r"queue .* waiting message")


def losses_of_import(
    admin: Admin, definitions: Mapping[str, Any], vhosts: Mapping[str, str]
) -> list[str]:
    """Return a sentence for each loss. Raises the errors of the import."""
    report = admin.exchanges.import_definitions(definitions, vhosts=vhosts, dry_run=True)
    return [text for text in report["notes"] if _LOSS.match(text)]


def _losses_of_change(admin: Admin, definitions: Mapping[str, Any], namespace: str) -> list[str]:
    try:
        return losses_of_import(admin, definitions, {"/": namespace})
    except InvalidArgument, ResourceNotFound:
        return []  # the change itself reports these errors
    except MagnetarError as error:
        if is_unreachable(error):
            raise
        return [f"the check for discarded messages failed: {error}"]


def losses_of_queue(
    admin: Admin, queue: str, arguments: Mapping[str, Any], namespace: str
) -> list[str]:
    """Return what a new queue's limits discard of the messages that its topic already has."""
    if not arguments.keys() & _LIMITS:
        return []
    wanted = {"vhost": "/", "name": queue, "durable": True, "arguments": arguments}
    return _losses_of_change(admin, {"queues": [wanted]}, namespace)


def losses_without_policy(
    admin: Admin, name: str, namespace: str, *, is_operator: bool
) -> list[str]:
    """Return what the policies discard that apply once this one is deleted."""
    for policy in admin.queues.policies(namespace=namespace):
        if (policy.name, policy.is_operator) == (name, is_operator):
            # An import cannot delete a policy, but one for streams matches nothing.
            return losses_of_policy(admin, replace(policy, apply_to="streams"), namespace)
    return []


def losses_of_policy(admin: Admin, policy: QueuePolicy, namespace: str) -> list[str]:
    """Return a sentence for each loss. Raises ConnectionFailed if no broker is reachable."""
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
    return _losses_of_change(admin, definitions, namespace)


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
