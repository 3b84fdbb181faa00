"""Routes for queues and their consumers."""

from collections.abc import Mapping
from typing import Final

from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.features.queues.routing.table import decode_table, encode_table
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import REPLY_PREFIX, Queue
from broker.protocols.http.rabbitmq.connections import connections_of, peer_of
from broker.protocols.http.rabbitmq.listing import listed, name_filter, with_columns
from broker.protocols.http.rabbitmq.route import (
    Json,
    ManagementCall,
    ManagementRoute,
    Path,
    Reply,
    list_routes,
    stored,
)
from broker.service.administration import operations as ops
from broker.service.administration.definitions.values import namespace_of, virtual_host_of
from broker.service.administration.queues.exchanges import json_value, routing_resource
from broker.service.administration.queues.view import QUEUES_PER_TURN, ListedQueue
from magnetar.admin.connection_values import ConnectionInfo
from magnetar.admin.exchange_values import QueueConsumer
from magnetar.admin.topic_values import Traffic
from magnetar.runtime.clock import yield_to_loop

QUEUE: Final = "queues/{vhost}/{queue}"


def on_queue(path: Path, _principal: Principal) -> Resource:
    """Return what stands for the path's queue in grants."""
    return routing_resource(namespace_of(path["vhost"]), None, path["queue"])


def shown_queues(topology: Topology) -> list[Queue]:
    """Return the queues by name, without those for delayed messages and direct replies."""
    names = sorted(one for one in topology.queues if not one.startswith(REPLY_PREFIX))
    return [*filter(None, map(topology.active, names))]


async def _declared(call: ManagementCall) -> list[tuple[str, Queue]]:
    return await call.from_topologies(
        lambda namespace, topology: [(namespace, one) for one in shown_queues(topology)]
    )


async def listed_queues(call: ManagementCall) -> list[ListedQueue]:
    """Return the queues of the path's virtual host, or of all that the caller may list."""
    return await call.api.queue_view.all(await _declared(call))


def message_stats(incoming: Traffic, outgoing: Traffic) -> Json:
    """Return RabbitMQ's totals and rates of publishes and deliveries."""
    return {
        "publish": incoming.messages,
        "publish_details": {"rate": incoming.messages_per_second},
        "deliver_get": outgoing.messages,
        "deliver_get_details": {"rate": outgoing.messages_per_second},
    }


def depth(ready: int, unacknowledged: int) -> Json:
    """Return RabbitMQ's three counts. Autoscalers need `messages` to include the busy ones."""
    return {
        "messages": ready + unacknowledged,
        "messages_ready": ready,
        "messages_unacknowledged": unacknowledged,
    }


def _described(call: ManagementCall, found: ListedQueue) -> Json:
    queue, usage = found.queue, found.usage
    kind = queue.rules.queue_type
    described = {
        "name": queue.name,
        "vhost": virtual_host_of(found.namespace),
        "type": kind,
        "durable": queue.durable,
        "auto_delete": queue.auto_delete,
        "exclusive": bool(queue.holder),
        "arguments": {"x-queue-type": kind} | json_value(decode_table(queue.arguments)),
        "policy": queue.matched.policy or None,
        "operator_policy": queue.matched.operator_policy or None,
        "effective_policy_definition": queue.matched.definition,
        "node": (usage and usage.owner) or call.broker.settings.broker_id,
        "state": "down" if usage is None else "running",
    }
    if usage is None:
        return described
    first = usage.attached[0] if usage.attached else None
    is_single = queue.rules.single_active_consumer
    return described | {
        **depth(usage.ready, usage.unacknowledged),
        "consumers": usage.consumers,
        "exclusive_consumer_tag": first.name if first and first.exclusive else None,
        "single_active_consumer_tag": first.name if first and is_single else None,
        "message_stats": message_stats(usage.incoming, usage.outgoing),
    }


def _consumer(found: ListedQueue, one: QueueConsumer, connection: ConnectionInfo | None) -> Json:
    rules, channel = found.queue.rules, {}
    if connection is not None:
        channel = {
            "name": f"{connection.id} ({one.channel})",
            "number": one.channel,
            "connection_name": connection.id,
            **peer_of(connection),
        }
    status = "single_active" if rules.single_active_consumer else "up"
    return {
        "consumer_tag": one.name,
        "queue": {"name": found.queue.name, "vhost": virtual_host_of(found.namespace)},
        "ack_required": not one.no_ack,
        "active": one.active,
        "activity_status": status if one.active else "waiting",
        "exclusive": one.exclusive,
        "prefetch_count": one.prefetch,
        "consumer_timeout": rules.consumer_timeout or 0,
        "arguments": {"x-priority": one.priority} if one.priority else {},
        "channel_details": channel,
    }


async def _consumers(call: ManagementCall, queues: list[ListedQueue]) -> list[Json]:
    """A consumer's user and address are shown only to those who may list its connection."""
    attached = [(found, one) for found in queues if found.usage for one in found.usage.attached]
    connections: Mapping[str, ConnectionInfo] = (
        {one.id: one for one in await connections_of(call)} if attached else {}
    )
    return [_consumer(found, one, connections.get(one.connection)) for found, one in attached]


async def _list_consumers(call: ManagementCall) -> object:
    return listed(call, await _consumers(call, await listed_queues(call)))


async def _list(call: ManagementCall) -> object:
    matches, queues = name_filter(call), await _declared(call)
    items: list[Json] = [{"name": one.name} for _, one in queues if not matches(one.name)]
    # KEDA selects queues by name, and would count one without figures as empty.
    is_by_name = bool(call.query.get("page") and call.query.get("name"))
    selected = [one for one in queues if matches(one[1].name)]
    for found in await call.api.queue_view.all(selected, needs_all=is_by_name):
        items.append(_described(call, found))
        if len(items) % QUEUES_PER_TURN == 0:
            await yield_to_loop()
    return listed(call, items)  # it only counts those that do not match


async def _get(call: ManagementCall) -> Json:
    queue = (await call.topology()).queue(call.path["queue"])
    found = await call.api.queue_view.one(call.namespace, queue)
    details = {"consumer_details": await _consumers(call, [found])}
    return with_columns(call, [_described(call, found) | details])[0]


async def _put(call: ManagementCall) -> Reply:
    arguments = call.field("arguments", Json())
    if kind := call.field("type", ""):
        arguments = {"x-queue-type": kind} | arguments
    wanted = Queue(
        call.path["queue"],
        call.field("durable", False),
        call.field("auto_delete", False),
        encode_table(arguments),
    )
    is_new = (await call.topology()).active(wanted.name) is None
    await call.api.exchanges.declare_queue(call.namespace, wanted)
    return stored(is_new=is_new)


async def _delete(call: ManagementCall) -> None:
    await call.api.exchanges.delete_queue(
        call.namespace,
        call.path["queue"],
        if_unused=call.flag("if-unused"),
        if_empty=call.flag("if-empty"),
    )


async def _purge(call: ManagementCall) -> None:
    await call.api.exchanges.purge(call.namespace, call.path["queue"])


ROUTES: Final = (
    *list_routes("queues", ops.QueueView.all, _list),
    ManagementRoute("GET", QUEUE, ops.QueueView.one, _get, on_queue),
    ManagementRoute("PUT", QUEUE, ops.Exchanges.declare_queue, _put, on_queue),
    ManagementRoute("DELETE", QUEUE, ops.Exchanges.delete_queue, _delete, on_queue),
    ManagementRoute("DELETE", f"{QUEUE}/contents", ops.Exchanges.purge, _purge, on_queue),
    *list_routes("consumers", ops.Exchanges.queues, _list_consumers),
)
