"""Routes for virtual hosts, which are namespaces."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from broker.access.rules import Resource
from broker.features.queues.routing.policies import CLASSIC, Defaults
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
)
from broker.service.administration.definitions.values import virtual_host_of
from magnetar.errors import NotSupported, ResourceExists, ResourceNotFound, Unauthorized
from tenants.labels import Labels

NOT_STORED: Final = ("tracing", "protected_from_deletion")
_UNSET: Final[tuple[object, ...]] = (None, "", False, "false")


async def _described(call: Call, namespace: str, defaults: Defaults) -> Json:
    description, tags = await call.api.labels.get(namespace)
    kind = defaults.queue_type or CLASSIC
    metadata = {"description": description, "tags": tags, "default_queue_type": kind}
    return {
        "name": virtual_host_of(namespace),
        **metadata,
        "metadata": metadata,
        "protected_from_deletion": False,
        "tracing": False,
        "cluster_state": {one.broker_id: "running" for one in call.broker.directory.all()},
    }


async def _list(call: Call) -> object:
    found = []
    for one in await call.from_topologies(lambda name, its: [(name, its.policies.defaults)]):
        with suppress(ResourceNotFound):  # it was deleted meanwhile
            found.append(await _described(call, *one))
    return listed(call, found)


async def _get(call: Call) -> Json:
    return await _described(call, call.namespace, (await call.topology()).policies.defaults)


async def _put(call: Call) -> Reply:
    if given := [name for name in NOT_STORED if call.body.get(name) not in _UNSET]:
        raise NotSupported(f"a virtual host has no {given[0]}; leave it out")
    kind = call.field("default_queue_type", "").replace("undefined", "")
    Defaults(kind).check()
    labels = Labels(call.field("description", ""), call.tags())
    call.api.labels.check(labels)
    tenant, name = call.namespace.split("/")
    try:
        await call.api.tenants.create_namespace(tenant, name)
    except ResourceExists:
        if labels != await call.api.labels.get(call.namespace):
            resource = Resource.named(namespace=call.namespace)
            await call.broker.access.check(call.principal, "namespaces.update", resource)
        await _set_queue_type(call, kind)
        await call.api.labels.set(call.namespace, labels)
        return stored(is_new=False)
    try:
        await _set_queue_type(call, kind)
    except (NotSupported, Unauthorized):  # a refused call changes nothing
        await call.api.namespace_deletion.delete(tenant, name)
        raise
    await call.api.labels.set(call.namespace, labels)
    return stored(is_new=True)


async def _set_queue_type(call: Call, kind: str) -> None:
    if kind:
        defaults = await call.api.exchanges.defaults(call.namespace)
        if kind != (defaults.queue_type or CLASSIC):
            await call.api.exchanges.set_defaults(
                call.namespace, replace(defaults, queue_type=kind)
            )


async def _delete(call: Call) -> None:
    tenant, name = call.namespace.split("/")
    connections = await connections_of(call, needs_all=True)
    await call.api.namespace_deletion.delete(tenant, name, with_queues=True)
    await close_all(call, connections)


async def _limits(call: Call) -> list[Json]:
    await call.namespaces()
    return []


ROUTES: Final = (
    Route("GET", "vhosts", ANY_ROLE, _list),
    Route("GET", "vhosts/{vhost}", "exchanges.list", _get),
    Route("PUT", "vhosts/{vhost}", "namespaces.create", _put),
    Route("DELETE", "vhosts/{vhost}", "namespaces.delete", _delete),
    *list_routes("vhost-limits", "exchanges.list", _limits),
)
