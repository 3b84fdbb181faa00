"""The connections of clients, in all protocols."""

from __future__ import annotations

from typing import Final

from magnetar.admin.codec import read
from magnetar.admin.connection_values import ClosedConnections, ConnectionList
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb

DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 1_000


def check_limit(limit: int) -> None:
    """Raise InvalidArgument unless `limit` is a valid size of a page of connections."""
    if type(limit) is not int or not 1 <= limit <= MAX_LIMIT:
        raise InvalidArgument(f"invalid limit {limit!r}; use 1 to {MAX_LIMIT:,}")


class Connections:
    """Lists and closes the connections of clients, as `client.admin.connections`.

    Without `tenant`, a call requires a superuser. With it, the call requires an administrator of
    that tenant, and neither shows nor ends what a connection does in other tenants.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(
        self,
        *,
        tenant: str = "",
        user: str = "",
        protocol: str = "",
        topic: str = "",
        limit: int = DEFAULT_LIMIT,
        after: str = "",
    ) -> ConnectionList:
        """List the connections at all brokers that match all given filters.

        Args:
            tenant: A tenant that the connections use.
            user: A role, or `TENANT/NAME` of a tenant's user. With `tenant`, `NAME` is enough.
            protocol: `grpc` (the SDK), `pulsar`, `kafka`, `amqp`, `mqtt` or `rocketmq`.
            topic: A topic that the connections have published to or consumed from.
            limit: The maximum number of connections to return, up to 1,000.
            after: The `next_after` of the previous page.

        Returns:
            One page, and the brokers that did not respond or run a release before this call.
        """
        check_limit(limit)
        request = pb.ListConnectionsRequest(
            tenant=tenant,
            user=user,
            protocol=protocol,
            used_topic=topic and full(topic),
            limit=limit,
            after=after,
        )
        reply = await invoke(self._transport, "ListConnections", request, pb.ConnectionsReply)
        return read(ConnectionList, reply)

    async def close(self, connection_id: str, *, tenant: str = "") -> None:
        """Close a connection. Most clients connect again by themselves.

        Args:
            connection_id: The id from `list`.
            tenant: The tenant whose use of the connection ends.

        Raises:
            ResourceNotFound: There is no such connection, or it does not use the tenant.
        """
        request = pb.CloseConnectionsRequest(tenant=tenant, connection_id=connection_id)
        await invoke(self._transport, "CloseConnections", request, pb.ClosedConnectionsReply)

    async def close_user(self, user: str, *, tenant: str = "") -> ClosedConnections:
        """Close all connections of a user, at all brokers. The user can still log in.

        Args:
            user: A role, or `TENANT/NAME` of a tenant's user. With `tenant`, `NAME` is enough.
            tenant: The tenant whose use of the connections ends.

        Returns:
            The number of closed connections, and the brokers that did not confirm the call.
        """
        request = pb.CloseConnectionsRequest(tenant=tenant, user=user)
        reply = await invoke(
            self._transport, "CloseConnections", request, pb.ClosedConnectionsReply
        )
        return read(ClosedConnections, reply)
