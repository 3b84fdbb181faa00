"""Routes for the connections of clients. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from broker.protocols.http.rest.models import Model
from broker.protocols.http.rest.paging import PageInfo, PageQuery
from broker.protocols.http.rest.route import Call, Route
from broker.service.administration.clients.connections import ConnectionFilter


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


async def _list(call: Call) -> ConnectionPage:
    query = call.query
    wanted = ConnectionFilter(
        call.path.get("tenant", ""), query.user, query.protocol, query.topic, query.published_topic
    )
    found = await call.administration.connections.list(wanted, query.request(), query.after)
    return ConnectionPage(**asdict(found))


async def _get(call: Call) -> ClientConnection:
    tenant = call.path.get("tenant", "")
    found = await call.administration.connections.get(tenant, call.path["connection"])
    return ClientConnection(**asdict(found))


async def _close(call: Call) -> None:
    await call.administration.connections.close(
        call.path.get("tenant", ""), call.path["connection"]
    )


async def _close_user(call: Call) -> ClosedCount:
    tenant = call.path.get("tenant", "")
    found = await call.administration.connections.close_user(tenant, call.query.user)
    return ClosedCount(**asdict(found))


def _routes(path: str, where: str) -> tuple[Route, ...]:
    return (
        Route(
            "GET",
            path,
            "connections.list",
            f"List the connections {where}",
            _list,
            response=ConnectionPage,
            query=ConnectionQuery,
        ),
        Route(
            "DELETE",
            path,
            "connections.close",
            f"Close a user's connections {where}",
            _close_user,
            response=ClosedCount,
            query=ConnectedUser,
        ),
        Route(
            "GET",
            f"{path}/{{connection}}",
            "connections.list",
            f"Get a connection {where}",
            _get,
            response=ClientConnection,
        ),
        Route(
            "DELETE",
            f"{path}/{{connection}}",
            "connections.close",
            f"Close a connection {where}",
            _close,
        ),
    )


ROUTES: Final = (
    *_routes("/admin/v2/tenants/{tenant}/connections", "to a tenant"),
    *_routes("/admin/v2/connections", "to the cluster"),
)
