"""The queues of the cluster, and one queue with its consumers, rules and bindings."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields, replace
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from broker.access.rules import Resource
from broker.features.queues.requests import publish_resource, queue_resource
from broker.features.queues.routing.table import decode_table
from broker.features.queues.routing.values import SUBSCRIPTION, Queue, QueueRules
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    LATER_MESSAGES,
    NAMESPACE,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages import topic_charts
from broker.protocols.http.console.pages.bindings import binding_values
from broker.protocols.http.console.pages.dead_letter_queues import targets_of
from broker.service.administration import operations as ops
from broker.service.administration.queues.exchanges import routing_resource
from broker.service.administration.queues.lists import QUEUE_COLUMNS
from broker.service.doctor.findings import counted
from magnetar.admin.codec import table_of
from magnetar.admin.exchange_values import QueueInfo, QueueStats
from magnetar.admin.inspection_values import Finding
from magnetar.errors import MagnetarError, ResourceExists

CONSUMER_ROWS: Final = 20


class QueueRule(NamedTuple):
    """A rule in effect, and the argument, policy or default that sets it."""

    name: str
    value: object
    source: str


async def _queues(call: PageCall) -> Values:
    lists = call.administration.queue_lists
    fetch = partial(lists.page, namespace=call.namespace)
    return {
        "template": "queues",
        "queues": await Listing.fetched("queues", fetch, call.query, QUEUE_COLUMNS),
        "namespaces": await lists.namespaces(namespace=call.namespace),
    }


async def _queue(call: PageCall) -> Values:
    if not (name := call.query.get("name", "")):
        return await _queues(call)
    stats = await call.administration.queue_view.stats(call.namespace, name)
    resource, topic = queue_resource(call.namespace, name), Resource.named(topic=stats.queue.topic)
    is_shared = not stats.queue.exclusive
    values = {
        "stats": stats,
        **await topic_charts.of_queue(call, stats.queue.topic),
        "findings": await _findings(call, stats) if await call.may(ops.Topics.stats, topic) else [],
        "may_search": await call.may(ops.TopicSearch.page, topic),
        "may_peek": await call.may(
            ops.Subscriptions.peek, replace(topic, subscription=SUBSCRIPTION)
        ),
        "may_publish": await call.may(ops.PUBLISHING, publish_resource(call.namespace, name)),
        "may_bind": is_shared and await call.may(ops.CONSUMING, resource),
        "may_purge": is_shared and await call.may(ops.Exchanges.purge, resource),
        "may_delete": is_shared and await call.may(ops.Exchanges.delete_queue, resource),
    }
    topology = await call.broker.exchanges.topology(call.principal, call.namespace)
    queue = topology.queue(name)
    columns = {key: attrgetter(key) for key in ("name", "unacknowledged")}
    return values | {
        "consumers": Listing("consumers", stats.attached, call.query, columns, "", CONSUMER_ROWS),
        "rules": queue.rules,
        "rules_in_effect": [*_rules(queue)],
        "is_in_memory": queue.is_temporary,
        "dead_letter_queues": targets_of(topology, queue),
        **binding_values(call, topology, topology.bindings_to(name)),
    }


async def _findings(call: PageCall, stats: QueueStats) -> list[Finding]:
    found = await call.administration.diagnosis.findings(stats.queue.topic, 0)
    return [replace(one, subject=None) for one in found if one.topic == stats.queue.topic]


def _rules(queue: Queue) -> Iterator[QueueRule]:
    arguments, unset = decode_table(queue.arguments), QueueRules()
    for one in fields(QueueRules):
        name, value = one.name.replace("_", "-"), getattr(queue.rules, one.name)
        if f"x-{name}" in arguments and value == getattr(queue.declared, one.name):
            yield QueueRule(name, value, "its argument")
        elif name in queue.matched.definition:
            key = (True, queue.matched.operator_policy)
            operator = queue.policies.by_key.get(key)
            if operator is not None and operator.table.get(name) == queue.matched.definition[name]:
                yield QueueRule(name, value, f"the operator policy {operator.name}")
            else:
                yield QueueRule(name, value, f"the policy {queue.matched.policy}")
        elif value != getattr(unset, one.name):
            yield QueueRule(name, value, "the namespace's default")


def _on_queue(given: Mapping[str, str]) -> Resource:
    return routing_resource(given.get("namespace", ""), None, given.get("name", ""))


def _on_new_queue(given: Mapping[str, str]) -> Resource:
    return _on_queue({**given, "name": given.get("name", "").strip()})


def _page(call: PageCall) -> str:
    return url("queue", namespace=call.namespace, name=call.verbatim("name"))


async def _create(call: PageCall) -> Done:
    name, arguments = call.verbatim("name").strip(), table_of(call.text("arguments"))
    for key in ("x-message-ttl", "x-max-length"):
        if call.text(key):
            arguments[key] = call.number(key, maximum=2**63 - 1)
    for key in ("x-queue-type", "x-overflow", "x-dead-letter-exchange"):
        if text := call.text(key):
            arguments[key] = text
    info = QueueInfo(name, arguments=arguments)
    if not await call.administration.exchanges.create_queue(call.namespace, info):
        raise ResourceExists(f"the queue {name} exists already, so nothing was created")
    return Done(url("queue", namespace=call.namespace, name=name), f"Created the queue {name}.")


async def _ask_to_purge(call: PageCall) -> Question:
    stats = await call.administration.queue_view.stats(call.namespace, call.verbatim("name"))
    kept = f" Consumers keep the {stats.unacknowledged:,} that they hold."
    return Question(
        f"Purge the queue {stats.queue.name}?",
        f"This deletes {counted(stats.messages, 'ready message')}."
        f"{kept * bool(stats.unacknowledged)} {LATER_MESSAGES} It cannot be undone.",
        "Purge",
    )


async def _purge(call: PageCall) -> Done:
    count = await call.administration.exchanges.purge(call.namespace, call.verbatim("name"))
    return Done(_page(call), f"Deleted {counted(count, 'message')}.")


async def _ask_to_delete(call: PageCall) -> Question:
    name = call.verbatim("name")
    stats = await call.administration.queue_view.stats(call.namespace, name)
    topology = await call.broker.exchanges.stored_topology(call.principal, call.namespace)
    return Question(
        f"Delete the queue {name}?",
        f"This deletes {counted(stats.messages + stats.unacknowledged, 'message')} and"
        f" {counted(len(topology.bindings_to(name)), 'binding')}, and cancels"
        f" {counted(stats.consumers, 'consumer')}. It cannot be undone.",
        "Delete queue",
    )


async def _delete(call: PageCall) -> Done:
    name = call.verbatim("name")
    notice = f"Deleted the queue {name}."
    with suppress(MagnetarError):  # the deletion itself leaves out what consumers hold
        stats = await call.administration.queue_view.stats(call.namespace, name)
        notice += f" This discarded {counted(stats.messages + stats.unacknowledged, 'message')}."
    await call.administration.exchanges.delete_queue(
        call.namespace, name, if_unused=False, if_empty=False
    )
    return Done(url("queues", namespace=call.namespace), notice)


PAGES: Final = (
    ConsolePage("queues", ops.QueueLists.namespaces, _queues, NAMESPACE, is_scope_optional=True),
    ConsolePage("queue", ops.QueueLists.topology, _queue, NAMESPACE),
)
ACTIONS: Final = (
    Action("create-queue", ops.Exchanges.create_queue, _create, resource=_on_new_queue),
    Action("purge-queue", ops.Exchanges.purge, _purge, ask=_ask_to_purge, resource=_on_queue),
    Action(
        "delete-queue", ops.Exchanges.delete_queue, _delete, ask=_ask_to_delete, resource=_on_queue
    ),
)
