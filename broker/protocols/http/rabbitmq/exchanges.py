"""Routes for exchanges."""

from typing import Final

from broker.access.pattern_rules import DEFAULT_EXCHANGE
from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.features.queues.routing.table import decode_table, encode_table
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import Exchange
from broker.protocols.http.rabbitmq.listing import listed, with_columns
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

EXCHANGE: Final = "exchanges/{vhost}/{exchange}"


def exchange_name(given: str) -> str:
    """Return the name of an exchange in a path, where the default exchange is `amq.default`."""
    return "" if given == DEFAULT_EXCHANGE else given


def on_exchange(path: Path, _principal: Principal) -> Resource:
    """Return what stands for the path's exchange in grants."""
    return routing_resource(namespace_of(path["vhost"]), exchange_name(path["exchange"]), None)


def _described(namespace: str, one: Exchange) -> Json:
    return {
        "name": one.name,
        "vhost": virtual_host_of(namespace),
        "type": one.type,
        "durable": one.durable,
        "auto_delete": one.auto_delete,
        "internal": one.internal,
        "arguments": json_value(decode_table(one.arguments)),
        **({"policy": one.matched.policy} if one.matched.policy else {}),
    }


async def _list(call: ManagementCall) -> object:
    def described(namespace: str, topology: Topology) -> list[Json]:
        return [_described(namespace, one) for _, one in sorted(topology.exchanges.items())]

    return listed(call, await call.from_topologies(described))


async def _get(call: ManagementCall) -> Json:
    found = (await call.topology()).exchange(exchange_name(call.path["exchange"]))
    return with_columns(call, [_described(call.namespace, found)])[0]


async def _put(call: ManagementCall) -> Reply:
    wanted = Exchange(
        exchange_name(call.path["exchange"]),
        call.field("type", "direct"),
        call.field("durable", False),
        call.field("auto_delete", False),
        call.field("internal", False),
        encode_table(call.field("arguments", Json())),
    )
    is_new = wanted.name not in (await call.topology()).exchanges
    await call.api.exchanges.declare_exchange(call.namespace, wanted)
    return stored(is_new=is_new)


async def _delete(call: ManagementCall) -> None:
    await call.api.exchanges.delete_exchange(
        call.namespace, exchange_name(call.path["exchange"]), if_unused=call.flag("if-unused")
    )


ROUTES: Final = (
    *list_routes("exchanges", ops.Exchanges.exchanges, _list),
    ManagementRoute("GET", EXCHANGE, ops.Exchanges.exchange, _get, on_exchange),
    ManagementRoute("PUT", EXCHANGE, ops.Exchanges.declare_exchange, _put, on_exchange),
    ManagementRoute("DELETE", EXCHANGE, ops.Exchanges.delete_exchange, _delete, on_exchange),
)
