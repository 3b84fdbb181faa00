"""The connections of clients, in all protocols."""

from magnetar.admin.codec import page_message, read
from magnetar.admin.connection_values import ClosedConnections, ConnectionInfo, ConnectionList
from magnetar.admin.optional_names import optional_name
from magnetar.admin.pages import PageRequest
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb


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
        page: PageRequest | None = None,
        after: str = "",
    ) -> ConnectionList:
        """List the connections at all brokers that match all given filters.

        Args:
            tenant: A tenant that the connections use.
            user: A role, or `TENANT/NAME` of a tenant's user. With `tenant`, `NAME` is enough.
            protocol: `grpc` (the SDK), `pulsar`, `kafka`, `amqp`, `mqtt` or `rocketmq`, or
                several with commas between them.
            topic: A topic that the connections have published to or consumed from.
            published_topic: A topic that they have published to.
            page: The rows to return. It searches the id, protocol, user, address, client, namespace
                and topics. It sorts by `id`, `protocol`, `user`, `address`, `client`, `since`, or a
                rate: `in`, `out`, `bytes_in` or `bytes_out`.
            after: The `next_after` of the previous page. Unlike an offset, it has no maximum, and
                skips no connection when others end.

        Returns:
            One page, and the brokers that did not respond or run a release before this call.
        """
        request = pb.ListConnectionsRequest(
            tenant=tenant,
            user=user,
            protocol=protocol,
            used_topic=topic and full(topic),
            published_topic=published_topic and full(published_topic),
            page=page_message(page or PageRequest()),
            after=after,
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

    async def close(self, connection_id: str, *, tenant: str | None = None) -> None:
        """Close a connection. Most clients connect again by themselves.

        Args:
            connection_id: The id from `list`.
            tenant: The tenant whose use of the connection ends.

        Raises:
            ResourceNotFound: There is no such connection, or it does not use the tenant.
        """
        request = pb.CloseConnectionsRequest(
            tenant=optional_name(tenant, "tenant"), connection_id=connection_id
        )
        await invoke(self._transport, "CloseConnections", request, pb.ClosedConnectionsReply)

    async def close_user(self, user: str, *, tenant: str | None = None) -> ClosedConnections:
        """Close all connections of a user, at all brokers. The user can still log in.

        Args:
            user: A role, or `TENANT/NAME` of a tenant's user. With `tenant`, `NAME` is enough.
            tenant: The tenant whose use of the connections ends.

        Returns:
            The number of closed connections, and the brokers that did not confirm the call.
        """
        request = pb.CloseConnectionsRequest(tenant=optional_name(tenant, "tenant"), user=user)
        reply = await invoke(
            self._transport, "CloseConnections", request, pb.ClosedConnectionsReply
        )
        return read(ClosedConnections, reply)
