"""Routes for the connections of clients. Pulsar has no equivalent."""

from typing import Final

from broker.protocols.http.rest.models import Model
from broker.protocols.http.rest.paging import PageQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from broker.service.administration.clients.connections import ConnectionFilter
from magnetar.admin.connection_values import ClosedConnections, ConnectionInfo, ConnectionList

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


@ROUTES.add(
    "GET", "{scope}/connections", ops.ClientConnections.list, scopes=SCOPES, query=ConnectionQuery
)
async def _list(call: Call) -> ConnectionList:
    """List the connections to {scope}."""
    query = call.query
    wanted = ConnectionFilter(
        call.path.get("tenant", ""), query.user, query.protocol, query.topic, query.published_topic
    )
    return await call.administration.connections.list(wanted, query.request(), query.after)


@ROUTES.add("GET", "{scope}/connections/{connection}", ops.ClientConnections.get, scopes=SCOPES)
async def _get(call: Call) -> ConnectionInfo:
    """Get a connection to {scope}."""
    tenant = call.path.get("tenant", "")
    return await call.administration.connections.get(tenant, call.path["connection"])


@ROUTES.add(
    "DELETE", "{scope}/connections/{connection}", ops.ClientConnections.close, scopes=SCOPES
)
async def _close(call: Call) -> None:
    """Close a connection to {scope}."""
    await call.administration.connections.close(
        call.path.get("tenant", ""), call.path["connection"]
    )


@ROUTES.add(
    "DELETE",
    "{scope}/connections",
    ops.ClientConnections.close_user,
    scopes=SCOPES,
    query=ConnectedUser,
)
async def _close_user(call: Call) -> ClosedConnections:
    """Close a user's connections to {scope}."""
    tenant = call.path.get("tenant", "")
    return await call.administration.connections.close_user(tenant, call.query.user)
