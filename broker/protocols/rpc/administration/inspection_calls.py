"""The server and client sides of the gRPC calls for searches, traces and diagnoses."""

from collections.abc import Collection
from dataclasses import replace
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from broker.protocols.rpc.administration.group_inspection_calls import RemoteGroups
from broker.protocols.rpc.administration.queue_list_calls import figures_in
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.cluster.inspection import (
    OwnerTrace,
    Symptoms,
    TraceTarget,
    UsageReport,
)
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.queues.local import FiguresReport
from broker.service.administration.search.values import (
    PartitionMatches,
    SearchPosition,
    SearchQuery,
)
from broker.service.monitoring.history import BrokerSample
from broker.service.monitoring.topic_history import (
    TOPICS_PER_TURN,
    OwnerHistory,
    Point,
    SeriesKey,
)
from broker.service.monitoring.usage import QueueUsage, TopicUsage
from magnetar.admin.codec import fill, id_message, id_of, read, scheduled_id_of
from magnetar.admin.exchange_values import UnroutableMessages
from magnetar.admin.inspection_values import MessageTrace, SearchPage
from magnetar.admin.topic_values import ReplicationStats, StoredMessage
from magnetar.admin.transport import Transport, invoke
from magnetar.message_id import MessageId
from magnetar.runtime.clock import yield_to_loop
from magnetar.scheduled_id import ScheduledId
from magnetar.wire import admin_pb2 as pb
from serverlib.in_turns import in_turns

ROWS_PER_TURN: Final = 500
"""The number of rows to convert before yielding to the event loop."""
MESSAGES_PER_TURN: Final = 50
_USAGE_NUMBERS: Final = TopicUsage._fields[:-2]
_POINT_NUMBERS: Final = 5
"""The numbers of a point that all releases send."""
_usage_numbers = attrgetter(*_USAGE_NUMBERS)


class InspectionCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._search = administration.search
        self._trace = administration.trace
        self._diagnosis = administration.diagnosis
        self._here = administration.steps.here.inspection

    @serves(ops.TopicSearch.page)
    async def SearchMessages(
        self, request: pb.SearchMessagesRequest, reply: pb.SearchMessagesReply
    ) -> None:
        query = SearchQuery(
            request.key if request.HasField("key") else None,
            request.contains,
            request.where,
            request.since_ms,
            request.until_ms,
            not request.skip_delayed,
        )
        found = await self._search.page(
            request.topic,
            query,
            dead_letters=not request.skip_dead_letters,
            page_size=request.page_size,
            page=request.page,
        )
        await _fill_in_turns(reply, found)

    @serves(ops.TopicSearch.page)
    async def SearchPartition(
        self, request: pb.SearchPartitionRequest, reply: pb.SearchPartitionReply
    ) -> None:
        query, position = read(SearchQuery, request.query), read(SearchPosition, request.position)
        found = await self._here.search(request.topic, query, position, request.max_messages)
        await _fill_in_turns(reply.matches, found)

    @serves(ops.RoutedTrace.of)
    async def TraceMessage(
        self, request: pb.TraceMessageRequest, reply: pb.TraceMessageReply
    ) -> None:
        message_id = (scheduled_id_of if request.scheduled else id_of)(request.message_id)
        if request.forwarded:
            trace, targets = await self._here.trace(request.topic, message_id)
            for one in targets:
                fill(reply.targets.add(), one)
        else:
            trace = await self._trace.of(request.topic, message_id)
        fill(reply.trace, trace)

    @serves(ops.Diagnosis.findings)
    async def Diagnose(self, request: pb.DiagnoseRequest, reply: pb.DiagnoseReply) -> None:
        for one in await self._diagnosis.findings(request.topic):
            fill(reply.findings.add(), one)

    @serves(ops.ClusterView.usage)
    async def ListTopicUsage(
        self, request: pb.ListTopicUsageRequest, reply: pb.ListTopicUsageReply
    ) -> None:
        rows, reply.complete, members = await self._here.usage(
            request.prefix, with_queues=not request.skip_queues
        )
        reply.group_members.update(members)
        for number, row in enumerate(rows, 1):
            # The codec is too slow for a row per topic.
            added = reply.topics.add(**dict(zip(_USAGE_NUMBERS, row, strict=False)))
            for link in row.replication:
                fill(added.replication.add(), link)
            if row.queue is not None:
                added.queue.SetInParent()
                fill(added.queue, row.queue)
            if number % ROWS_PER_TURN == 0:
                await yield_to_loop()

    @serves(ops.ClusterView.usage)
    async def ListSymptoms(
        self, request: pb.ListSymptomsRequest, reply: pb.ListSymptomsReply
    ) -> None:
        fill(reply, await self._here.symptoms(request.topic))

    @serves(ops.ClusterView.history)
    async def GetBrokerHistory(
        self, request: pb.BrokerHistoryRequest, reply: pb.BrokerHistoryReply
    ) -> None:
        for one in await self._here.history(request.since_ms):
            fields: dict[str, Any] = one._asdict()
            del fields["reporting_brokers"]
            reply.samples.add(**fields)

    @serves(ops.BETWEEN_BROKERS)
    async def GetTopicHistory(
        self, request: pb.TopicHistoryRequest, reply: pb.TopicHistoryReply
    ) -> None:
        key = SeriesKey(request.kind, request.name)
        found = await self._here.topic_history(
            request.topics, key, request.start_ms, request.step_ms
        )
        async for history in in_turns(found, TOPICS_PER_TURN):
            fields: dict[str, Any] = history._asdict() | {
                "points": chain(*(point[:_POINT_NUMBERS] for point in history.points)),
                "outcomes": chain(*(point[_POINT_NUMBERS:] for point in history.points)),
            }
            reply.owners.add(**fields)


async def _fill_in_turns(reply: Any, found: SearchPage | PartitionMatches) -> None:
    fill(reply, replace(found, messages=()))
    for number, message in enumerate(found.messages, 1):
        fill(reply.messages.add(), message)
        if number % MESSAGES_PER_TURN == 0:
            await yield_to_loop()


def _points_of(owner: pb.TopicHistoryReply.Owner) -> list[Point]:
    numbers, outcomes = owner.points, owner.outcomes
    return [
        Point(*numbers[at : at + _POINT_NUMBERS], *outcomes[2 * index : 2 * index + 2])
        for index, at in enumerate(range(0, len(numbers), _POINT_NUMBERS))
    ]


class RemoteInspection:
    """Implements `Inspection` by calling another broker over gRPC."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.groups = RemoteGroups(transport)

    async def search(
        self, topic: str, query: SearchQuery, position: SearchPosition, max_messages: int
    ) -> PartitionMatches:
        request = pb.SearchPartitionRequest(topic=topic, max_messages=max_messages)
        fill(request.query, query)
        fill(request.position, position)
        reply = await invoke(self._transport, "SearchPartition", request, pb.SearchPartitionReply)
        messages = []
        for number, message in enumerate(reply.matches.messages, 1):
            messages.append(read(StoredMessage, message))
            if number % MESSAGES_PER_TURN == 0:
                await yield_to_loop()
        reply.matches.ClearField("messages")
        return replace(read(PartitionMatches, reply.matches), messages=tuple(messages))

    async def trace(self, topic: str, message_id: MessageId | ScheduledId) -> OwnerTrace:
        request = pb.TraceMessageRequest(
            topic=topic,
            message_id=id_message(message_id),
            scheduled=isinstance(message_id, ScheduledId),
        )
        reply = await invoke(self._transport, "TraceMessage", request, pb.TraceMessageReply)
        targets = tuple(read(TraceTarget, one) for one in reply.targets)
        return OwnerTrace(read(MessageTrace, reply.trace), targets)

    async def usage(self, prefix: str, *, with_queues: bool = True) -> UsageReport:
        request = pb.ListTopicUsageRequest(prefix=prefix, skip_queues=not with_queues)
        reply = await invoke(self._transport, "ListTopicUsage", request, pb.ListTopicUsageReply)
        rows = []
        for number, one in enumerate(reply.topics, 1):
            links = tuple(read(ReplicationStats, link) for link in one.replication)
            queue = read(QueueUsage, one.queue) if one.HasField("queue") else None
            rows.append(TopicUsage._make((*_usage_numbers(one), links, queue)))
            if number % ROWS_PER_TURN == 0:
                await yield_to_loop()
        return UsageReport(rows, reply.complete, {**reply.group_members})

    async def queue_figures(self, prefix: str) -> FiguresReport:
        request = pb.ListQueueFiguresRequest(prefix=prefix)
        reply = await invoke(self._transport, "ListQueueFigures", request, pb.QueueFiguresReply)
        return figures_in(reply)

    async def unroutable(self, namespace: str) -> list[UnroutableMessages]:
        request = pb.ListUnroutableRequest(namespace=namespace)
        reply = await invoke(self._transport, "ListUnroutable", request, pb.UnroutableReply)
        return [read(UnroutableMessages, one) for one in reply.exchanges]

    async def symptoms(self, topic: str) -> Symptoms:
        request = pb.ListSymptomsRequest(topic=topic)
        return read(
            Symptoms, await invoke(self._transport, "ListSymptoms", request, pb.ListSymptomsReply)
        )

    async def topic_history(
        self, topics: Collection[str], key: SeriesKey, start_ms: int, step_ms: int
    ) -> list[OwnerHistory]:
        request = pb.TopicHistoryRequest(
            topics=topics, kind=key.kind, name=key.name, start_ms=start_ms, step_ms=step_ms
        )
        reply = await invoke(self._transport, "GetTopicHistory", request, pb.TopicHistoryReply)
        return [
            OwnerHistory(
                topic=owner.topic,
                created_ms=owner.created_ms,
                epoch=owner.epoch,
                start_ms=owner.start_ms,
                is_loaded=owner.is_loaded,
                subscribed_ms=owner.subscribed_ms,
                points=_points_of(owner),
            )
            async for owner in in_turns(reply.owners, TOPICS_PER_TURN)
        ]

    async def history(self, since_ms: int) -> list[BrokerSample]:
        request = pb.BrokerHistoryRequest(since_ms=since_ms)
        reply = await invoke(self._transport, "GetBrokerHistory", request, pb.BrokerHistoryReply)
        return [
            BrokerSample(
                time_ms=one.time_ms,
                incoming_per_second=one.incoming_per_second,
                outgoing_per_second=one.outgoing_per_second,
                backlog_messages=one.backlog_messages,
                storage_bytes=one.storage_bytes,
                topics=one.topics,
                publish_latencies=tuple(one.publish_latencies),
                registered_brokers=one.registered_brokers,
                cpu_percent=one.cpu_percent,
                resident_bytes=one.resident_bytes,
                lacks_topics=one.lacks_topics,
            )
            for one in reply.samples
        ]
