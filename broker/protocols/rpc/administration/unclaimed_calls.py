"""The gRPC handlers for ledgers that are missing from restored metadata."""

from __future__ import annotations

from broker.service.administration.requests import AdministrationApi
from magnetar.admin.codec import fill
from magnetar.wire import admin_pb2 as pb


class UnclaimedCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._unclaimed = administration.unclaimed

    async def ListUnclaimed(self, _: pb.ListUnclaimedRequest, reply: pb.ListUnclaimedReply) -> None:
        for ledger in await self._unclaimed.list():
            fill(reply.ledgers.add(), ledger)

    async def AdoptLedgers(self, request: pb.AdoptLedgersRequest, reply: pb.CountReply) -> None:
        reply.count = await self._unclaimed.adopt(
            request.topic, request.ledger_ids, skip_transactional=request.skip_transactional
        )

    async def DropLedgers(self, request: pb.DropLedgersRequest, reply: pb.CountReply) -> None:
        reply.count = await self._unclaimed.drop(request.ledger_ids)

    async def TakeOverObjects(
        self, request: pb.TakeOverObjectsRequest, reply: pb.CountReply
    ) -> None:
        reply.count = await self._unclaimed.take_over(request.generations)
