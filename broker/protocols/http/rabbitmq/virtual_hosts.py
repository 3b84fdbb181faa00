"""Routes for virtual hosts, which are namespaces."""

from contextlib import suppress
from typing import Final

from broker.access.rules import Resource
from broker.features.queues.routing.policies import CLASSIC, Defaults
from broker.protocols.http.rabbitmq.connections import close_all, connections_of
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
from magnetar.errors import NotSupported, ResourceNotFound
from tenants.labels import Labels

NOT_STORED: Final = ("tracing", "protected_from_deletion")
_UNSET: Final[tuple[object, ...]] = (None, "", False, "false")


async def _described(call: ManagementCall, namespace: str, defaults: Defaults) -> Json:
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


async def _list(call: ManagementCall) -> object:
    found = []
    for one in await call.from_topologies(lambda name, its: [(name, its.policies.defaults)]):
        with suppress(ResourceNotFound):  # it was deleted meanwhile
            found.append(await _described(call, *one))
    return listed(call, found)


async def _get(call: ManagementCall) -> Json:
    return await _described(call, call.namespace, (await call.topology()).policies.defaults)


async def _put(call: ManagementCall) -> Reply:
    if given := [name for name in NOT_STORED if call.body.get(name) not in _UNSET]:
        raise NotSupported(f"a virtual host has no {given[0]}; leave it out")
    kind = call.field("default_queue_type", "").replace("undefined", "")
    labels = Labels(call.field("description", ""), call.tags())
    return stored(is_new=await call.api.namespace_creation.declare(call.namespace, labels, kind))


async def _delete(call: ManagementCall) -> None:
    tenant, name = call.namespace.split("/")
    connections = await connections_of(call, needs_all=True)
    if connections:  # a refusal must come before the deletion
        await ops.require(ops.ClientConnections.close, Resource(tenant))
    await call.api.namespace_deletion.delete(tenant, name, with_queues=True)
    await close_all(call, connections)


async def _limits(call: ManagementCall) -> list[Json]:
    await call.namespaces()
    return []


ROUTES: Final = (
    ManagementRoute("GET", "vhosts", ops.ANY_ROLE, _list),
    ManagementRoute("GET", "vhosts/{vhost}", ops.QueueLists.topology, _get),
    ManagementRoute("PUT", "vhosts/{vhost}", ops.NamespaceCreation.declare, _put),
    ManagementRoute("DELETE", "vhosts/{vhost}", ops.NamespaceDeletion.delete, _delete),
    *list_routes("vhost-limits", ops.QueueLists.topology, _limits),
)
