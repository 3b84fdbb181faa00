"""Routes for policies and operator policies."""

from functools import partial
from typing import Final

from broker.features.queues.routing.policies import Policy
from broker.features.queues.routing.topology import Topology
from broker.protocols.http.rabbitmq.listing import listed
from broker.protocols.http.rabbitmq.route import (
    Json,
    ManagementCall,
    ManagementRoute,
    Reply,
    list_routes,
    stored,
)
from broker.service.administration import operations as ops
from broker.service.administration.definitions.values import virtual_host_of
from magnetar.abridge import quoted
from magnetar.admin.exchange_values import QueuePolicy
from magnetar.errors import ResourceNotFound


def _described(namespace: str, one: Policy) -> Json:
    return {
        "vhost": virtual_host_of(namespace),
        "name": one.name,
        "pattern": one.pattern,
        "apply-to": one.apply_to,
        "definition": one.table,
        "priority": one.priority,
    }


async def _list(call: ManagementCall, is_operator: bool) -> object:
    def described(namespace: str, topology: Topology) -> list[Json]:
        found = (one for _, one in sorted(topology.policies.by_key.items()))
        return [_described(namespace, one) for one in found if one.is_operator == is_operator]

    return listed(call, await call.from_topologies(described))


async def _find(call: ManagementCall, is_operator: bool) -> Policy | None:
    return (await call.topology()).policies.by_key.get((is_operator, call.path["name"]))


async def _get(call: ManagementCall, is_operator: bool) -> Json:
    if (found := await _find(call, is_operator)) is None:
        raise ResourceNotFound(f"no policy {quoted(call.path['name'])}; list the policies")
    return _described(call.namespace, found)


async def _put(call: ManagementCall, is_operator: bool) -> Reply:
    call.require("pattern", "definition")
    wanted = QueuePolicy(
        call.path["name"],
        call.field("pattern", ""),
        call.field("definition", Json()),
        call.field("apply-to", "") or "all",
        call.field("priority", 0),
        is_operator,
    )
    is_new = await _find(call, is_operator) is None
    await call.api.exchanges.set_policy(call.namespace, wanted)
    return stored(is_new=is_new)


async def _delete(call: ManagementCall, is_operator: bool) -> None:
    name = call.path["name"]
    await call.api.exchanges.delete_policy(call.namespace, name, is_operator=is_operator)


def _routes(path: str, *, is_operator: bool) -> tuple[ManagementRoute, ...]:
    named, bound = f"{path}/{{vhost}}/{{name}}", partial(partial, is_operator=is_operator)
    return (
        *list_routes(path, ops.Exchanges.policies, bound(_list)),
        ManagementRoute("GET", named, ops.Exchanges.policies, bound(_get)),
        ManagementRoute("PUT", named, ops.Exchanges.set_policy, bound(_put)),
        ManagementRoute("DELETE", named, ops.Exchanges.delete_policy, bound(_delete)),
    )


ROUTES: Final = (
    *_routes("policies", is_operator=False),
    *_routes("operator-policies", is_operator=True),
)
