"""The gRPC handlers for ledgers that are missing from restored metadata."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill
from magnetar.wire import admin_pb2 as pb


class UnclaimedCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._unclaimed = administration.unclaimed

    @serves(ops.Ledgers.list)
    async def ListUnclaimed(self, _: pb.ListUnclaimedRequest, reply: pb.ListUnclaimedReply) -> None:
        for ledger in await self._unclaimed.list():
            fill(reply.ledgers.add(), ledger)

    @serves(ops.Ledgers.adopt)
    async def AdoptLedgers(self, request: pb.AdoptLedgersRequest, reply: pb.CountReply) -> None:
        reply.count = await self._unclaimed.adopt(
            request.topic, request.ledger_ids, skip_transactional=request.skip_transactional
        )

    @serves(ops.Ledgers.drop)
    async def DropLedgers(self, request: pb.DropLedgersRequest, reply: pb.CountReply) -> None:
        reply.count = await self._unclaimed.drop(request.ledger_ids)

    @serves(ops.Ledgers.take_over)
    async def TakeOverObjects(
        self, request: pb.TakeOverObjectsRequest, reply: pb.CountReply
    ) -> None:
        reply.count = await self._unclaimed.take_over(request.generations)
