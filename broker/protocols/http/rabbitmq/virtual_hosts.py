"""Routes for virtual hosts, which are namespaces."""

from __future__ import annotations

from typing import Final

from broker.protocols.http.rabbitmq.connections import close_all, connections_of
from broker.protocols.http.rabbitmq.listing import listed
from broker.protocols.http.rabbitmq.route import (
    ANY_ROLE,
    Call,
    Json,
    Reply,
    Route,
    list_routes,
    stored,
    virtual_host_of,
)
from magnetar.errors import NotSupported, ResourceExists

NOT_STORED: Final = ("description", "tags", "tracing", "protected_from_deletion")


async def _described(call: Call, namespace: str) -> Json:
    metadata = {"description": "", "tags": [], "default_queue_type": "classic"}
    return {
        "name": virtual_host_of(namespace),
        **metadata,
        "metadata": metadata,
        "protected_from_deletion": False,
        "tracing": False,
        "cluster_state": {one.broker_id: "running" for one in call.broker.directory.all()},
    }


async def _list(call: Call) -> object:
    return listed(call, [await _described(call, one) for one in await call.namespaces()])


async def _get(call: Call) -> Json:
    return await _described(call, *await call.namespaces())


async def _put(call: Call) -> Reply:
    if given := [name for name in NOT_STORED if call.body.get(name) not in _UNSET]:
        raise NotSupported(f"a virtual host has no {given[0]}; leave it out")
    try:
        await call.api.tenants.create_namespace(*call.namespace.split("/"))
    except ResourceExists:
        return stored(is_new=False)
    return stored(is_new=True)


async def _delete(call: Call) -> None:
    tenant, name = call.namespace.split("/")
    await call.api.namespace_deletion.delete(tenant, name, with_queues=True)
    await close_all(call, await connections_of(call))


async def _limits(call: Call) -> list[Json]:
    await call.namespaces()
    return []


_UNSET: Final[tuple[object, ...]] = (None, "", [], [""], False, "false")

ROUTES: Final = (
    Route("GET", "vhosts", ANY_ROLE, _list),
    Route("GET", "vhosts/{vhost}", "exchanges.list", _get),
    Route("PUT", "vhosts/{vhost}", "namespaces.create", _put),
    Route("DELETE", "vhosts/{vhost}", "namespaces.delete", _delete),
    *list_routes("vhost-limits", "exchanges.list", _limits),
)
