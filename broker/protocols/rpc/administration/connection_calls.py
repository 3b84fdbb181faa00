"""The gRPC handlers for the connections of clients."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.clients.connections import ConnectionFilter
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill, page_of
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb


class ConnectionCalls:
    """The requests have no field `topic`, because it would be authorized instead of `tenant`."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._connections = administration.connections

    @serves(ops.ClientConnections.list)
    async def ListConnections(
        self, request: pb.ListConnectionsRequest, reply: pb.ConnectionsReply
    ) -> None:
        tenant, only_here = request.tenant, request.forwarded
        if request.connection_id:
            found = await self._connections.get(tenant, request.connection_id, only_here=only_here)
            fill(reply.connections.add(), found)
            return
        wanted = ConnectionFilter(
            tenant, request.user, request.protocol, request.used_topic, request.published_topic
        )
        page = page_of(request.page)
        fill(reply, await self._connections.list(wanted, page, request.after, only_here=only_here))

    @serves(ops.ClientConnections.close)
    async def CloseConnections(
        self, request: pb.CloseConnectionsRequest, reply: pb.ClosedConnectionsReply
    ) -> None:
        tenant, only_here = request.tenant, request.forwarded
        if not request.connection_id:
            fill(
                reply, await self._connections.close_user(tenant, request.user, only_here=only_here)
            )
        elif request.user:
            raise InvalidArgument("give either the id of a connection or a user, not both")
        else:
            await self._connections.close(tenant, request.connection_id, only_here=only_here)
            reply.closed = 1
