"""Routes for the connections of clients. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from broker.protocols.http.rest.models import Model
from broker.protocols.http.rest.paging import PageInfo, PageQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration.clients.connections import ConnectionFilter

ROUTES: Final = RouteTable()
SCOPES: Final = {"a tenant": "/admin/v2/tenants/{tenant}", "the cluster": "/admin/v2"}


class ConnectionQuery(PageQuery):
    """The filters of a list of connections. `after` is the `nextAfter` of the previous page."""

    user: str = ""
    protocol: str = ""
    topic: str = ""
    published_topic: str = ""
    after: str = ""


class ConnectedUser(Model):
    """A role, or TENANT/NAME of a tenant's user."""

    user: str


class ClientConnection(Model):
    """A client's connection to one broker. `In` is what it has published."""

    id: str
    broker_id: str
    protocol: str
    user: str
    tenants: list[str]
    address: str
    tls: bool
    client_name: str
    client_version: str
    client_id: str
    connected_since_ms: int
    publishes_to: list[str]
    consumes_from: list[str]
    messages_in: int
    bytes_in: int
    messages_out: int
    bytes_out: int
    namespace: str
    messages_in_per_second: float
    bytes_in_per_second: float
    messages_out_per_second: float
    bytes_out_per_second: float


class ConnectionPage(Model):
    """One page of connections."""

    connections: list[ClientConnection]
    page: PageInfo
    next_after: str


class ClosedCount(Model):
    """The number of closed connections, and the reason for each broker that did not confirm."""

    closed: int
    unanswered: dict[str, str]


@ROUTES.add("GET", "{scope}/connections", "connections.list", scopes=SCOPES, query=ConnectionQuery)
async def _list(call: Call) -> ConnectionPage:
    """List the connections to {scope}."""
    query = call.query
    wanted = ConnectionFilter(
        call.path.get("tenant", ""), query.user, query.protocol, query.topic, query.published_topic
    )
    found = await call.administration.connections.list(wanted, query.request(), query.after)
    return ConnectionPage(**asdict(found))


@ROUTES.add("GET", "{scope}/connections/{connection}", "connections.list", scopes=SCOPES)
async def _get(call: Call) -> ClientConnection:
    """Get a connection to {scope}."""
    tenant = call.path.get("tenant", "")
    found = await call.administration.connections.get(tenant, call.path["connection"])
    return ClientConnection(**asdict(found))


@ROUTES.add("DELETE", "{scope}/connections/{connection}", "connections.close", scopes=SCOPES)
async def _close(call: Call) -> None:
    """Close a connection to {scope}."""
    await call.administration.connections.close(
        call.path.get("tenant", ""), call.path["connection"]
    )


@ROUTES.add(
    "DELETE", "{scope}/connections", "connections.close", scopes=SCOPES, query=ConnectedUser
)
async def _close_user(call: Call) -> ClosedCount:
    """Close a user's connections to {scope}."""
    tenant = call.path.get("tenant", "")
    found = await call.administration.connections.close_user(tenant, call.query.user)
    return ClosedCount(**asdict(found))
