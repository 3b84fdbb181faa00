"""The gRPC handlers for groups, and the client side of the calls that change their offsets."""

from collections.abc import Sequence
from itertools import chain

from broker.features.groups.api import MirroredOffset, passed_of
from broker.features.groups.share_requests import SharePosition
from broker.protocols.rpc.administration.peers import Peers
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.groups.values import ResetTarget
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill, page_of, read
from magnetar.admin.group_values import OffsetReset
from magnetar.admin.transport import invoke
from magnetar.wire import admin_pb2 as pb
from metadata.brokers import BrokerRegistration


class GroupCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._mirror = administration.steps.offset_mirror
        self._shares = administration.steps.shares
        self._groups = administration.groups
        self._listing = administration.group_listing

    @serves(ops.GroupListing.list)
    async def ListGroups(self, request: pb.ListGroupsRequest, reply: pb.ListGroupsReply) -> None:
        page = page_of(request.page)
        fill(reply, await self._listing.list(request.tenant, request.namespace, page))

    @serves(ops.ConsumerGroups.get)
    async def GetGroup(self, request: pb.GroupRequest, reply: pb.GetGroupReply) -> None:
        found = await self._groups.get(request.namespace, request.group, request.forwarded)
        fill(reply.group, found)

    @serves(ops.ConsumerGroups.preview_reset)
    async def PreviewGroupReset(
        self, request: pb.PreviewGroupResetRequest, reply: pb.PreviewGroupResetReply
    ) -> None:
        target = read(ResetTarget, request.target)
        found = await self._groups.preview_reset(
            request.namespace, request.group, target, request.forwarded
        )
        fill(reply.reset, found)

    @serves(ops.ConsumerGroups.reset)
    async def ResetGroup(self, request: pb.ResetGroupRequest, _: pb.DoneReply) -> None:
        await self._groups.reset(read(OffsetReset, request), request.forwarded)

    @serves(ops.ConsumerGroups.delete)
    async def DeleteGroup(self, request: pb.GroupRequest, _: pb.DoneReply) -> None:
        await self._groups.delete(request.namespace, request.group, request.forwarded)

    @serves(ops.BETWEEN_BROKERS)
    async def MirrorOffsets(
        self, request: pb.MirrorOffsetsRequest, reply: pb.MirrorOffsetsReply
    ) -> None:
        offsets = [
            MirroredOffset(
                topic=one.topic,
                topic_created_ms=one.topic_created_ms,
                group=one.group,
                offset=max(one.offset, -1),
                time_ms=max(one.time_ms, 0),
                reset_ms=max(one.reset_ms, 0),
                is_translated=one.is_translated,
                replaces=one.replaces if one.HasField("replaces") else None,
                restored_metadata=one.restored_metadata
                if one.HasField("restored_metadata")
                else None,
                passed=passed_of(one.passed),
                assigned_to=one.assigned_to if one.HasField("assigned_to") else None,
            )
            for one in request.offsets
        ]
        reply.done.extend(await self._mirror.receive(offsets))

    @serves(ops.BETWEEN_BROKERS)
    async def PositionShareGroup(
        self, request: pb.PositionShareGroupRequest, reply: pb.PositionShareGroupReply
    ) -> None:
        offset = request.offset if request.HasField("offset") else None
        found = await self._shares.position_here(request.topic, request.group, offset)
        reply.start_offset, reply.backlog_messages = found


async def send_position(
    peers: Peers, broker: BrokerRegistration, topic: str, group: str, offset: int | None
) -> SharePosition:
    request = pb.PositionShareGroupRequest(topic=topic, group=group, offset=offset)
    transport = peers.transport(str(broker.address))
    reply = await invoke(transport, "PositionShareGroup", request, pb.PositionShareGroupReply)
    return SharePosition(reply.start_offset, reply.backlog_messages)


async def send_offsets(
    peers: Peers, broker: BrokerRegistration, offsets: Sequence[MirroredOffset]
) -> Sequence[int]:
    request = pb.MirrorOffsetsRequest()
    for one in offsets:
        request.offsets.add(**one._replace(passed=())._asdict()).passed.extend(chain(*one.passed))
    transport = peers.transport(str(broker.address))
    reply = await invoke(transport, "MirrorOffsets", request, pb.MirrorOffsetsReply)
    return reply.done
