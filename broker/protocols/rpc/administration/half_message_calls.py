"""The server and client sides of the gRPC calls for half messages."""

from broker.api.half_messages import Decide, HalfMessage, HalfMessageDecision, OverduePage
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.abridge import quoted
from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument
from magnetar.scheduled_id import ScheduledId
from magnetar.wire import admin_pb2 as pb

_OUTCOMES = {one: pb.ScheduleOutcome.Value(f"OUTCOME_{one.name}") for one in ScheduleOutcome}
_BY_NUMBER = {number: one for one, number in _OUTCOMES.items()}


class HalfMessageCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._here = administration.steps.here.half_messages

    @serves(ops.BETWEEN_BROKERS)
    async def DecideScheduled(
        self, request: pb.DecideScheduledRequest, reply: pb.ScheduleOutcomeReply
    ) -> None:
        if request.decision not in [*HalfMessageDecision]:
            raise InvalidArgument(
                f"unknown decision {quoted(request.decision)}; use {', '.join(HalfMessageDecision)}"
            )
        scheduled_id = ScheduledId.parse(request.scheduled_id)
        decide = Decide(
            scheduled_id, HalfMessageDecision(request.decision), dict(request.properties)
        )
        reply.outcome = _OUTCOMES[await self._here.decide(request.topic, decide)]

    @serves(ops.BETWEEN_BROKERS)
    async def ListOverdue(self, request: pb.ListOverdueRequest, reply: pb.ListOverdueReply) -> None:
        messages, reply.next_page = await self._here.overdue(request.topic, request.page)
        for one in messages:
            reply.messages.add(**one._asdict() | {"scheduled_id": str(one.scheduled_id)})


class RemoteHalfMessages:
    """Implements `HalfMessageOperations` by calling another broker over gRPC."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def decide(self, topic: str, request: Decide) -> ScheduleOutcome:
        encoded = pb.DecideScheduledRequest(
            topic=topic,
            scheduled_id=str(request.scheduled_id),
            decision=request.decision,
            properties=request.properties,
        )
        reply = await invoke(self._transport, "DecideScheduled", encoded, pb.ScheduleOutcomeReply)
        return _BY_NUMBER[reply.outcome]

    async def overdue(self, topic: str, page: str) -> OverduePage:
        request = pb.ListOverdueRequest(topic=topic, page=page)
        reply = await invoke(self._transport, "ListOverdue", request, pb.ListOverdueReply)
        return OverduePage([*map(_half_message, reply.messages)], reply.next_page)


def _half_message(one: pb.HalfMessage) -> HalfMessage:
    return HalfMessage(
        scheduled_id=ScheduledId.parse(one.scheduled_id),
        payload=one.payload,
        key=one.key if one.HasField("key") else None,
        properties=dict(one.properties),
        tag=one.tag if one.HasField("tag") else None,
        publish_time_ms=one.publish_time_ms,
        event_time_ms=one.event_time_ms,
    )
