"""Tells clients where to send their requests: to the addresses that they already use.

A topic has one queue, whatever its number of partitions. The broker chooses the partition.
"""

from broker.api.refusal import Refusal
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.caller import Caller
from broker.protocols.rocketmq.conversion import SERVED_TYPES
from broker.protocols.rocketmq.dead_letter_queues import is_dead_letter_queue
from broker.protocols.rocketmq.errors import OK, RocketMqCode
from broker.service.broker import Broker
from magnetar.errors import TopicNotFound


class Routes:
    """Handles QueryRoute and QueryAssignment."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def route(self, caller: Caller, request: pb.QueryRouteRequest) -> pb.QueryRouteResponse:
        """Return the topic's one queue, at the endpoints that the request names."""
        queue = await self._queue(caller, request.topic, request.endpoints)
        return pb.QueryRouteResponse(status=OK, message_queues=[queue])

    async def assignment(
        self, caller: Caller, request: pb.QueryAssignmentRequest
    ) -> pb.QueryAssignmentResponse:
        """Assign the topic's one queue to every consumer that asks."""
        caller.group(request.topic, request.group)
        queue = await self._queue(caller, request.topic, request.endpoints)
        return pb.QueryAssignmentResponse(
            status=OK, assignments=[pb.Assignment(message_queue=queue)]
        )

    async def _queue(
        self, caller: Caller, topic: pb.Resource, endpoints: pb.Endpoints
    ) -> pb.MessageQueue:
        name = caller.topic(topic)
        if not endpoints.addresses:
            raise Refusal(
                RocketMqCode.ILLEGAL_ACCESS_POINT, "the request has no endpoints; give the broker's"
            )
        try:  # clients repeat this call, so it must not create a topic that was deleted
            await self._broker.lookup(caller.principal, name.full, create=False, load=False)
        except TopicNotFound:
            policies = await self._broker.resolver.resolve(name)
            if not (policies.auto_create_topics or is_dead_letter_queue(name)):
                raise
        return pb.MessageQueue(
            topic=topic,
            permission=pb.READ_WRITE,
            broker=pb.Broker(name="magnetar", endpoints=endpoints),
            accept_message_types=SERVED_TYPES,
        )
