"""The server and client sides of the gRPC calls of `GroupInspection`."""

from collections.abc import Sequence

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.groups.values import (
    CoordinatedGroups,
    CoordinatorGroups,
    GroupRow,
    OffsetPlace,
    OffsetQuery,
    PartitionLags,
    TopicGroups,
)
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill, read
from magnetar.admin.transport import Transport, invoke
from magnetar.runtime.clock import yield_to_loop
from magnetar.wire import admin_pb2 as pb


class GroupInspectionCalls:
    """The lists are converted by hand, because the codec is too slow for a row per group."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._here = administration.steps.here.inspection.groups

    @serves(ops.GroupListing.list)
    async def ListCoordinatedGroups(
        self, request: pb.ListCoordinatedGroupsRequest, reply: pb.ListCoordinatedGroupsReply
    ) -> None:
        coordinators, reply.problem = await self._here.coordinated(request.prefix)
        for one in coordinators:
            added = reply.coordinators.add(topic=one.topic, loaded=one.loaded)
            for row in one.groups:
                added.groups.add(**row._asdict())
            await yield_to_loop()

    @serves(ops.GroupListing.list)
    async def ListGroupLags(
        self, request: pb.ListGroupLagsRequest, reply: pb.ListGroupLagsReply
    ) -> None:
        for one in await self._here.lags(request.prefix, request.with_subscriptions):
            reply.partitions.add(**one._asdict())

    @serves(ops.GroupListing.list)
    async def ListTopicGroups(
        self, request: pb.ListTopicGroupsRequest, reply: pb.ListTopicGroupsReply
    ) -> None:
        for one in await self._here.of_topics(request.topics):
            fill(reply.topics.add(), one)

    @serves(ops.BETWEEN_BROKERS)
    async def LocateGroup(self, request: pb.LocateGroupRequest, reply: pb.LocateGroupReply) -> None:
        fill(reply.place, await self._here.locate(request.topic, read(OffsetQuery, request.query)))


class RemoteGroups:
    """Implements `GroupInspection` by calling another broker over gRPC."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def coordinated(self, prefix: str) -> CoordinatedGroups:
        request = pb.ListCoordinatedGroupsRequest(prefix=prefix)
        reply = await invoke(
            self._transport, "ListCoordinatedGroups", request, pb.ListCoordinatedGroupsReply
        )
        found = []
        for one in reply.coordinators:
            rows = [
                GroupRow(
                    x.name, x.type, x.state, x.members, x.topics, x.topics_created_ms, x.partitions
                )
                for x in one.groups
            ]
            found.append(CoordinatorGroups(one.topic, one.loaded, rows))
            await yield_to_loop()
        return CoordinatedGroups(found, reply.problem)

    async def lags(self, prefix: str, with_subscriptions: bool) -> list[PartitionLags]:
        request = pb.ListGroupLagsRequest(prefix=prefix, with_subscriptions=with_subscriptions)
        reply = await invoke(self._transport, "ListGroupLags", request, pb.ListGroupLagsReply)
        return [
            PartitionLags(
                x.topic, x.loaded, x.is_complete, {**x.groups}, {**x.subscriptions}, x.upper_bounds
            )
            for x in reply.partitions
        ]

    async def of_topics(self, topics: Sequence[str]) -> list[TopicGroups]:
        request = pb.ListTopicGroupsRequest(topics=topics)
        reply = await invoke(self._transport, "ListTopicGroups", request, pb.ListTopicGroupsReply)
        return [read(TopicGroups, one) for one in reply.topics]

    async def locate(self, topic: str, query: OffsetQuery) -> OffsetPlace:
        request = pb.LocateGroupRequest(topic=topic)
        fill(request.query, query)
        reply = await invoke(self._transport, "LocateGroup", request, pb.LocateGroupReply)
        return read(OffsetPlace, reply.place)
