"""The server and client sides of the gRPC calls that move topics between brokers."""

import asyncio
from collections.abc import Sequence

from google.protobuf.message import Message

from broker.cluster.balance.peer import Peer
from broker.protocols.rpc.administration.peers import Peers
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.settings import BrokerLimits
from magnetar.admin.codec import fill, read
from magnetar.admin.transport import invoke
from magnetar.admin.values import BrokerLoad
from magnetar.errors import NotOwner, OperationTimeout
from magnetar.wire import admin_pb2 as pb
from metadata.brokers import BrokerRegistration

Request = pb.BrokerRequest | pb.DrainBrokerRequest | pb.MoveTopicRequest | pb.TakeOverTopicsRequest


class BalanceCalls:
    """Handles the balancing calls, forwarding each to the broker that it names."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._balancer = administration.steps.balancer

    def _peer(self, request: Request) -> Peer:
        peer = self._balancer.peer(request.broker_id)
        if request.forwarded and peer is not self._balancer:
            raise NotOwner(
                f"cannot reach broker {request.broker_id}: a different broker now uses its address"
            )
        return peer

    @serves(ops.Members.load)
    async def GetBrokerLoad(self, request: pb.BrokerRequest, reply: pb.BrokerLoadReply) -> None:
        fill(reply.load, await self._peer(request).load())

    @serves(ops.Members.drain)
    async def DrainBroker(self, request: pb.DrainBrokerRequest, reply: pb.CountReply) -> None:
        reply.count = await self._peer(request).drain(not request.resume)

    @serves(ops.Operation("brokers.move_topic", is_audited=True))
    async def ExpectTopic(self, request: pb.MoveTopicRequest, _: pb.DoneReply) -> None:
        await self._peer(request).expect(request.topic)

    @serves(ops.Operation("brokers.move_topic", is_audited=True))
    async def HandOffTopic(self, request: pb.MoveTopicRequest, _: pb.DoneReply) -> None:
        await self._peer(request).hand_off(request.topic, request.target_id)

    @serves(ops.Operation("brokers.move_topic"))
    async def TakeOverTopics(
        self, request: pb.TakeOverTopicsRequest, reply: pb.TakeOverTopicsReply
    ) -> None:
        taken = await self._peer(request).take_over(request.topics, request.owner_address)
        reply.topics.extend(taken)


class GrpcPeer:
    """Implements the balancer's `Peer` by calling another broker over gRPC."""

    def __init__(self, peers: Peers, limits: BrokerLimits, broker: BrokerRegistration) -> None:
        self._transport = peers.transport(str(broker.address))
        self._limits = limits.balance
        self._id = broker.broker_id

    async def load(self) -> BrokerLoad:
        request = pb.BrokerRequest(broker_id=self._id)
        reply = await self._call("GetBrokerLoad", request, pb.BrokerLoadReply)
        return read(BrokerLoad, reply.load)

    async def drain(self, draining: bool) -> int:
        request = pb.DrainBrokerRequest(broker_id=self._id, resume=not draining)
        return (await self._call("DrainBroker", request, pb.CountReply)).count

    async def expect(self, topic: str) -> None:
        request = pb.MoveTopicRequest(broker_id=self._id, topic=topic)
        await self._call("ExpectTopic", request, pb.DoneReply)

    async def hand_off(self, topic: str, target_id: str) -> None:
        request = pb.MoveTopicRequest(broker_id=self._id, topic=topic, target_id=target_id)
        await self._call("HandOffTopic", request, pb.DoneReply, self._limits.settle_s)

    async def take_over(self, topics: Sequence[str], owner_address: str) -> list[str]:
        request = pb.TakeOverTopicsRequest(
            broker_id=self._id, topics=topics, owner_address=owner_address
        )
        reply = await self._call("TakeOverTopics", request, pb.TakeOverTopicsReply)
        return list(reply.topics)

    async def _call[Reply: Message](
        self, method: str, request: Message, kind: type[Reply], extra_s: float = 0.0
    ) -> Reply:
        timeout_s = self._limits.call_timeout_s + extra_s
        try:
            async with asyncio.timeout(timeout_s):
                return await invoke(self._transport, method, request, kind)
        except TimeoutError:
            raise OperationTimeout(
                f"{self._id} did not respond to {method} within {timeout_s:g} s (setting"
                " balance.call_timeout_s)"
            ) from None
