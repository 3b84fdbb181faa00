"""Routes for AMQP connections. A connection's name is its id in the register."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from broker.access.rules import Resource
from broker.protocols.http.rabbitmq.listing import listed
from broker.protocols.http.rabbitmq.route import Json, ManagementCall, ManagementRoute
from broker.service.administration import operations as ops
from broker.service.administration.clients.connections import ConnectionFilter
from broker.service.administration.definitions.values import virtual_host_of
from magnetar.abridge import quoted
from magnetar.admin.connection_values import ConnectionInfo
from magnetar.admin.pages import MAX_LIMIT, PageRequest
from magnetar.errors import ConnectionFailed, ResourceNotFound
from metadata.brokers import AMQP
from tenants.roles import split_role


async def _administered(call: ManagementCall) -> list[str]:
    """Return the tenants whose connections the caller may list. "" stands for all."""
    if "vhost" in call.path:
        tenants: Iterable[str] = [call.namespace.partition("/")[0]]
    elif await call.may(ops.ClientConnections.list, Resource()):
        return [""]
    else:
        tenants = await call.tenants()
    return [one for one in tenants if await call.may(ops.ClientConnections.list, Resource(one))]


async def connections_of(call: ManagementCall, *, needs_all: bool = False) -> list[ConnectionInfo]:
    """Return the connections that the caller may list, to the path's virtual host if it has one.

    If the caller `needs_all`, raise ConnectionFailed unless all brokers respond.
    """
    found: dict[str, ConnectionInfo] = {}
    for tenant in await _administered(call):
        wanted, after = ConnectionFilter(tenant, call.path.get("user", ""), AMQP), ""
        while True:
            listed = await call.api.connections.list(wanted, PageRequest(limit=MAX_LIMIT), after)
            if needs_all and listed.page.unanswered:
                broker, reason = min(listed.page.unanswered.items())
                raise ConnectionFailed(f"broker {broker} did not list its connections: {reason}")
            found |= {one.id: one for one in listed.connections}
            if not (after := listed.next_after):
                break
    is_anywhere = "vhost" not in call.path
    return [one for one in found.values() if is_anywhere or one.namespace == call.namespace]


async def close_all(call: ManagementCall, connections: Iterable[ConnectionInfo]) -> None:
    """Close those of the connections that are still open."""
    for one in connections:
        tenant = min(one.tenants, default="")
        with suppress(ResourceNotFound):
            await call.api.connections.close(tenant, one.id)


def peer_of(one: ConnectionInfo) -> Json:
    """Return the fields that a connection shares with its channels."""
    host, _, port = one.address.rpartition(":")
    return {
        "node": one.broker_id,
        "user": split_role(one.user)[1],
        "peer_host": host.strip("[]"),
        "peer_port": int(port),
    }


def _described(one: ConnectionInfo) -> Json:
    properties = {
        "product": one.client_name,
        "version": one.client_version,
        "connection_name": one.client_id,
    }
    return {
        "name": one.id,
        "vhost": virtual_host_of(one.namespace),
        **peer_of(one),
        **({"user_provided_name": one.client_id} if one.client_id else {}),
        "protocol": "AMQP 0-9-1",
        "type": "network",
        "state": "running",
        "ssl": one.tls,
        "connected_at": one.connected_since_ms,
        "recv_oct": one.bytes_in,
        "send_oct": one.bytes_out,
        "client_properties": {name: value for name, value in properties.items() if value},
    }


async def _list(call: ManagementCall) -> object:
    if "vhost" in call.path:
        await call.namespaces()
    return listed(call, [*map(_described, await connections_of(call))])


async def _named(call: ManagementCall) -> ConnectionInfo:
    name = call.path["name"]
    for needs_all in (False, True):  # it may be at a broker that does not respond
        for one in await connections_of(call, needs_all=needs_all):
            if one.id == name:
                return one
    raise ResourceNotFound(f"no connection {quoted(name)}; it may have ended")


async def _get(call: ManagementCall) -> Json:
    return _described(await _named(call))


async def _close(call: ManagementCall) -> None:
    await close_all(call, [await _named(call)])


async def _close_user(call: ManagementCall) -> None:
    if not await _administered(call):
        await call.permit(ops.ClientConnections.close, Resource())
    await close_all(call, await connections_of(call, needs_all=True))


ROUTES: Final = (
    ManagementRoute("GET", "connections", ops.ANY_ROLE, _list),
    ManagementRoute("GET", "vhosts/{vhost}/connections", ops.ClientConnections.list, _list),
    ManagementRoute("GET", "connections/{name}", ops.ANY_ROLE, _get),
    ManagementRoute("DELETE", "connections/{name}", ops.ANY_ROLE, _close),
    ManagementRoute("GET", "connections/username/{user}", ops.ANY_ROLE, _list),
    ManagementRoute("DELETE", "connections/username/{user}", ops.ANY_ROLE, _close_user),
)
