"""The gRPC handlers that erase deleted ledgers."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill
from magnetar.wire import admin_pb2 as pb


class ErasureCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._erasures = administration.erasures

    @serves(ops.Erasures.start)
    async def StartErasure(self, request: pb.StartErasureRequest, reply: pb.ErasureReply) -> None:
        fill(reply.status, await self._erasures.start(request.deleted_topic))

    @serves(ops.Erasures.status)
    async def GetErasure(self, request: pb.GetErasureRequest, reply: pb.ErasureReply) -> None:
        fill(reply.status, await self._erasures.status(request.erasure_id))
