"""Routes for bindings. Each queue is also listed as bound to the default exchange."""

from base64 import urlsafe_b64encode
from collections.abc import Iterable
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, quote_plus

from broker.features.queues.routing.table import decode_table, encode_table
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import Binding
from broker.protocols.http.rabbitmq.exchanges import EXCHANGE, exchange_name, on_exchange
from broker.protocols.http.rabbitmq.listing import listed
from broker.protocols.http.rabbitmq.queues import QUEUE, shown_queues
from broker.protocols.http.rabbitmq.route import (
    Json,
    ManagementCall,
    ManagementRoute,
    Reply,
    list_routes,
)
from broker.service.administration import operations as ops
from broker.service.administration.definitions.values import virtual_host_of
from broker.service.administration.queues.exchanges import json_value
from magnetar.abridge import quoted
from magnetar.errors import ResourceNotFound

DIGEST_BYTES: Final = 9


def _properties_key(one: Binding) -> str:
    """Return what tells a binding from the others between its source and its destination."""
    key = quote_plus(one.routing_key).replace("~", "%7E")
    if not one.arguments:
        return key or "~"
    return f"{key}~{urlsafe_b64encode(sha256(one.arguments).digest()[:DIGEST_BYTES]).decode()}"


def _described(namespace: str, one: Binding) -> Json:
    return {
        "source": one.source,
        "vhost": virtual_host_of(namespace),
        "destination": one.destination,
        "destination_type": "exchange" if one.to_exchange else "queue",
        "routing_key": one.routing_key,
        "arguments": json_value(decode_table(one.arguments)),
        "properties_key": _properties_key(one),
    }


def _from(topology: Topology, source: str) -> Iterable[Binding]:
    if source:
        return topology.bindings_from(source)
    return (Binding("", one.name, one.name) for one in shown_queues(topology))


def _listed(call: ManagementCall, bindings: Iterable[Binding]) -> object:
    return listed(call, [_described(call.namespace, one) for one in sorted(bindings)])


async def _list(call: ManagementCall) -> object:
    def described(namespace: str, topology: Topology) -> list[Json]:
        bindings = sorted([*_from(topology, ""), *topology.bindings()])
        return [_described(namespace, one) for one in bindings]

    return listed(call, await call.from_topologies(described))


async def _of_queue(call: ManagementCall) -> object:
    topology = await call.topology()
    name = topology.queue(call.path["queue"]).name
    return _listed(call, [Binding("", name, name), *topology.bindings_to(name)])


async def _of_source(call: ManagementCall) -> object:
    topology = await call.topology()
    source = topology.exchange(exchange_name(call.path["exchange"]))
    return _listed(call, _from(topology, source.name))


async def _of_destination(call: ManagementCall) -> object:
    topology = await call.topology()
    destination = topology.exchange(exchange_name(call.path["exchange"]))
    return _listed(call, topology.bindings_to(destination.name, is_exchange=True))


def _ends(call: ManagementCall, to_exchange: bool) -> Binding:
    source, destination = exchange_name(call.path["exchange"]), call.path["destination"]
    destination = exchange_name(destination) if to_exchange else destination
    return Binding(source, destination, to_exchange=to_exchange)


async def _between(call: ManagementCall, to_exchange: bool) -> list[Binding]:
    ends = _ends(call, to_exchange)
    return [
        one
        for one in _from(await call.topology(), ends.source)
        if (one.destination, one.to_exchange) == (ends.destination, to_exchange)
    ]


async def _named(call: ManagementCall, to_exchange: bool) -> Binding:
    key = call.path["key"]
    for one in await _between(call, to_exchange):
        if _properties_key(one) == key:
            return one
    raise ResourceNotFound(f"no binding has the properties_key {quoted(key)}; list the bindings")


async def _list_between(call: ManagementCall, to_exchange: bool) -> object:
    return _listed(call, await _between(call, to_exchange))


async def _get(call: ManagementCall, to_exchange: bool) -> Json:
    return _described(call.namespace, await _named(call, to_exchange))


async def _bind(call: ManagementCall, to_exchange: bool) -> Reply:
    binding = _ends(call, to_exchange)._replace(
        routing_key=call.field("routing_key", ""),
        arguments=encode_table(call.field("arguments", Json())),
    )
    await call.topology()  # raises an error if the namespace is missing
    await call.api.exchanges.change_binding(call.namespace, binding, remove=False)
    parts = binding.destination, _properties_key(binding)
    return Reply(HTTPStatus.CREATED, location="/".join(quote(one, safe="") for one in parts))


async def _unbind(call: ManagementCall, to_exchange: bool) -> None:
    binding = await _named(call, to_exchange)
    await call.api.exchanges.change_binding(call.namespace, binding, remove=True)


def _routes_to(*, to_exchange: bool) -> tuple[ManagementRoute, ...]:
    path = f"bindings/{{vhost}}/e/{{exchange}}/{'e' if to_exchange else 'q'}/{{destination}}"
    named, bound = f"{path}/{{key}}", partial(partial, to_exchange=to_exchange)
    return (
        ManagementRoute("GET", path, ops.Exchanges.bindings, bound(_list_between)),
        ManagementRoute("POST", path, ops.Exchanges.change_binding, bound(_bind), on_exchange),
        ManagementRoute("GET", named, ops.Exchanges.bindings, bound(_get)),
        ManagementRoute("DELETE", named, ops.Exchanges.change_binding, bound(_unbind), on_exchange),
    )


ROUTES: Final = (
    *list_routes("bindings", ops.Exchanges.bindings, _list),
    ManagementRoute("GET", f"{QUEUE}/bindings", ops.QueueLists.topology, _of_queue),
    ManagementRoute("GET", f"{EXCHANGE}/bindings/source", ops.QueueLists.topology, _of_source),
    ManagementRoute(
        "GET", f"{EXCHANGE}/bindings/destination", ops.QueueLists.topology, _of_destination
    ),
    *_routes_to(to_exchange=False),
    *_routes_to(to_exchange=True),
)
