"""The connections of clients, in all protocols."""

from __future__ import annotations

from magnetar.admin.codec import read
from magnetar.admin.connection_values import ClosedConnections, ConnectionInfo, ConnectionList
from magnetar.admin.pages import DEFAULT_LIMIT, MAX_LIMIT, PageRequest
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb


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
        published_topic: str = "",
        limit: int = DEFAULT_LIMIT,
        after: str = "",
        search: str = "",
        sort: str = "",
        offset: int = 0,
    ) -> ConnectionList:
        """List the connections at all brokers that match all given filters.

        Args:
            tenant: A tenant that the connections use.
            user: A role, or `TENANT/NAME` of a tenant's user. With `tenant`, `NAME` is enough.
            protocol: `grpc` (the SDK), `pulsar`, `kafka`, `amqp`, `mqtt` or `rocketmq`, or
                several with commas between them.
            topic: A topic that the connections have published to or consumed from.
            published_topic: A topic that they have published to.
            limit: The maximum number of connections to return, up to 1,000.
            after: The `next_after` of the previous page.
            search: Text in the id, protocol, user, address, client, namespace or topics.
            sort: `id` (the default), `protocol`, `user`, `address`, `client`, `since`, or a rate:
                `in`, `out`, `bytes_in` or `bytes_out`. A leading `-` means descending.
            offset: The number of connections to skip, up to 20,000.

        Returns:
            One page, and the brokers that did not respond or run a release before this call.
        """
        check_limit(limit)
        page = PageRequest(search, sort, offset, limit)
        request = pb.ListConnectionsRequest(
            tenant=tenant,
            user=user,
            protocol=protocol,
            used_topic=topic and full(topic),
            published_topic=published_topic and full(published_topic),
            limit=limit,
            after=after,
            search=page.search,
            sort=page.sort,
            offset=page.offset,
        )
        reply = await invoke(self._transport, "ListConnections", request, pb.ConnectionsReply)
        return read(ConnectionList, reply)

    async def get(self, connection_id: str, *, tenant: str = "") -> ConnectionInfo:
        """Return one connection.

        Args:
            connection_id: The id from `list`, or from the statistics of a topic.
            tenant: The tenant whose use of the connection is shown.

        Returns:
            The connection.

        Raises:
            ResourceNotFound: There is no such connection, or it does not use the tenant.
        """
        if not connection_id:
            raise InvalidArgument("the id of the connection is empty; take one from the list")
        request = pb.ListConnectionsRequest(tenant=tenant, connection_id=connection_id)
        reply = await invoke(self._transport, "ListConnections", request, pb.ConnectionsReply)
        return read(ConnectionInfo, reply.connections[0])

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
