"""Carries the requests for half messages to the owners of their partitions."""

from contextlib import suppress

from broker.access.context import acting_as
from broker.api.half_messages import Decide, OverduePage
from broker.api.requests import SYSTEM
from broker.service.administration.routing import Routing
from broker.service.broker import Broker
from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.errors import MessageNotFound, TopicNotFound
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName


class LocalHalfMessages:
    """Implements `HalfMessageOperations` for the partitions that this broker owns."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def decide(self, topic: str, request: Decide) -> ScheduleOutcome:
        found = await self._broker.existing_topic(topic)
        return ScheduleOutcome((await found.schedule.half_messages.decide(request)).value)

    async def overdue(self, topic: str, page: str) -> OverduePage:
        found = await self._broker.existing_topic(topic)
        return await found.schedule.half_messages.overdue(TopicName.parse(topic).partition, page)


class RoutedHalfMessages:
    """Serves any topic. Its callers must have the permission to produce."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing

    async def decide(self, topic: TopicName, request: Decide) -> ScheduleOutcome:
        name = _partition_of(topic, request.scheduled_id)
        try:
            if name not in await self.partitions(topic):
                return ScheduleOutcome.UNKNOWN
            with acting_as(SYSTEM):
                return await self._routing.at_owner(
                    name, lambda owner, full: owner.half_messages.decide(full, request)
                )
        except TopicNotFound:
            return ScheduleOutcome.UNKNOWN

    async def is_rolled_back(self, topic: TopicName, scheduled_id: ScheduledId) -> bool:
        """Return whether the partition remembers a rollback of the message. It changes nothing."""
        name = _partition_of(topic, scheduled_id)
        with acting_as(SYSTEM), suppress(TopicNotFound, MessageNotFound):
            if name in await self.partitions(topic):
                found = await self._routing.at_owner(
                    name, lambda owner, full: owner.inspection.trace(full, scheduled_id)
                )
                return found.trace.state == "cancelled"
        return False

    async def partitions(self, topic: TopicName) -> list[TopicName]:
        """Return the topic's partitions, including those that drain, or else the topic itself."""
        return await self._routing.names(topic.full)

    async def overdue(self, partition: TopicName, page: str) -> OverduePage:
        try:
            with acting_as(SYSTEM):
                return await self._routing.at_owner(
                    partition, lambda owner, full: owner.half_messages.overdue(full, page)
                )
        except TopicNotFound:
            return OverduePage()


def _partition_of(topic: TopicName, scheduled_id: ScheduledId) -> TopicName:
    return topic if scheduled_id.partition < 0 else topic.with_partition(scheduled_id.partition)
