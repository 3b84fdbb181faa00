"""Sends and recalls messages, and ends transactions."""

from broker.access.rules import PRODUCE, Resource
from broker.api.half_messages import Decide, HalfMessageDecision
from broker.api.refusal import Refusal
from broker.protocols.handler import HandlerContext
from broker.protocols.rocketmq import conversion
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.caller import Caller
from broker.protocols.rocketmq.errors import OK, RocketMqCode, refusing
from broker.protocols.rocketmq.handles import Handles
from broker.protocols.rocketmq.telemetry import Telemetry
from broker.service.administration import operations as ops
from broker.service.gateway.values import PublishRequest, check_count
from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.errors import ConnectionFailed, InvalidArgument
from magnetar.outgoing_message import OutgoingMessage
from magnetar.scheduled_id import ScheduledId, parse_any_id
from magnetar.topic import TopicName
from tenants.policies import RETENTION_FOR_ROCKETMQ

_DECISIONS = {pb.COMMIT: HalfMessageDecision.COMMIT, pb.ROLLBACK: HalfMessageDecision.ROLLBACK}


class Producing:
    """Handles the calls of producers."""

    def __init__(self, context: HandlerContext, telemetry: Telemetry) -> None:
        self._context = context
        self._broker = context.broker
        self._telemetry = telemetry

    async def send(self, caller: Caller, request: pb.SendMessageRequest) -> pb.SendMessageResponse:
        """Publish messages of one topic and type. Delayed and half messages get a handle."""
        check_count("messages", len(request.messages))
        first = request.messages[0]
        topic, kind = caller.topic(first.topic), conversion.type_of(first.system_properties)
        for one in request.messages[1:]:
            if (one.topic, conversion.type_of(one.system_properties)) != (first.topic, kind):
                raise InvalidArgument("the messages differ in topic or type; send them separately")
        async with self._context.gateway.request(caller.principal, PRODUCE, topic.full) as allowed:
            use = self._broker.connections.use(caller.principal, PRODUCE, Resource.of(topic))
            messages = self._converted(request)
            if kind == pb.TRANSACTION:
                self._telemetry.add_topic(caller, topic, first.topic)
            results = await allowed.publish(PublishRequest(messages))
            await self._broker.parts.default_retention.turn_on_after(RETENTION_FOR_ROCKETMQ, topic)
        use.count_in(len(messages), sum(len(one.body) for one in request.messages))
        response = pb.SendMessageResponse(status=OK)
        for one, result in zip(request.messages, results, strict=True):
            entry = response.entries.add(status=OK, message_id=one.system_properties.message_id)
            if kind == pb.DELAY:
                entry.recall_handle = self._handle(topic, result.message_id, entry.message_id)
            elif kind == pb.TRANSACTION:
                entry.transaction_id = self._handle(topic, result.message_id, entry.message_id)
                if not entry.transaction_id:
                    raise ConnectionFailed(
                        "the half message is stored, but its id was lost when the topic moved; a"
                        " check-back will decide it"
                    )
        return response

    def _converted(self, request: pb.SendMessageRequest) -> list[OutgoingMessage]:
        settings, now_ms = self._broker.settings, self._broker.clock.wall_ms()
        check_after_ms = round(settings.rocketmq.check_after_s * 1000)
        messages, left_bytes = [], settings.gateway.max_body_bytes
        for one in request.messages:
            messages.append(conversion.outgoing(one, now_ms, check_after_ms, left_bytes))
            left_bytes -= len(messages[-1].content)
        return messages

    def _handle(self, topic: TopicName, stored_id: str, message_id: str) -> str:
        if stored_id and isinstance(found := parse_any_id(stored_id), ScheduledId):
            return Handles(self._context.cluster_id, topic).encode(found, message_id)
        return ""

    async def recall(
        self, caller: Caller, request: pb.RecallMessageRequest
    ) -> pb.RecallMessageResponse:
        """Cancel a delayed message. Raises InvalidArgument if it is too late."""
        topic = caller.topic(request.topic)
        message_id, outcome = await self._decide(
            caller, topic, request.recall_handle, HalfMessageDecision.RECALL
        )
        if outcome is not ScheduleOutcome.CANCELLED:
            is_known = outcome is ScheduleOutcome.DELIVERED
            raise InvalidArgument(
                f"cannot recall message {message_id}: it was already delivered"
                f"{'' if is_known else ' or recalled, or does not exist'}"
            )
        return pb.RecallMessageResponse(status=OK, message_id=message_id)

    async def end_transaction(
        self, caller: Caller, request: pb.EndTransactionRequest
    ) -> pb.StatusResponse:
        """Commit or roll back a half message. Any other resolution leaves it undecided."""
        topic = caller.topic(request.topic)
        if (decision := _DECISIONS.get(request.resolution)) is None:
            # The checker does not know the outcome yet, and will be asked again.
            await self._broker.permit(caller.principal, PRODUCE, Resource.of(topic))
            return pb.StatusResponse(status=OK)
        with refusing(RocketMqCode.INVALID_TRANSACTION_ID):
            message_id, outcome = await self._decide(
                caller, topic, request.transaction_id, decision
            )
        is_rolled_back = outcome is ScheduleOutcome.CANCELLED
        if outcome is ScheduleOutcome.UNKNOWN:
            problem = "was decided some time ago, or does not exist"
        elif is_rolled_back != (decision is HalfMessageDecision.ROLLBACK):
            problem = f"is already {'rolled back' if is_rolled_back else 'committed'}"
        else:
            return pb.StatusResponse(status=OK)
        raise Refusal(
            RocketMqCode.INVALID_TRANSACTION_ID,
            f"the {decision} has no effect: half message {message_id} {problem}",
        )

    async def _decide(
        self, caller: Caller, topic: TopicName, handle: str, decision: HalfMessageDecision
    ) -> tuple[str, ScheduleOutcome]:
        async with self._context.administration.request(
            caller.principal, ops.PUBLISHING, Resource.of(topic), audit=None
        ) as api:
            scheduled_id, message_id = Handles(self._context.cluster_id, topic).decode(handle)
            decide = Decide(scheduled_id, decision, {conversion.ID: message_id})
            return message_id, await api.steps.half_messages.decide(topic, decide)
