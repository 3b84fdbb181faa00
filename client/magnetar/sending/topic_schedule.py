"""A producer's access to the delayed messages of its topic."""

from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.errors import InvalidArgument, NotSupported
from magnetar.links.connection import Connections
from magnetar.schedule_key import checked_schedule_key
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.send_options import due_ms, milliseconds
from magnetar.topic import TopicName

if TYPE_CHECKING:
    from magnetar.admin.schedule import Schedule


class TopicSchedule:
    """Cancels and reschedules the delayed messages of a topic, including those in its partitions.

    Its requests can go to any broker.
    """

    def __init__(self, connections: Connections, topic: str) -> None:
        self._connections = connections
        self._topic = topic
        self._made: Schedule | None = None

    async def cancel(self, scheduled_id: ScheduledId | None, key: str | None) -> ScheduleOutcome:
        self._check(scheduled_id, key)
        calls = await self._calls()
        if scheduled_id is None:
            return await calls.cancel_named(self._topic, checked_schedule_key(key))
        return await calls.cancel(self._topic, scheduled_id)

    async def reschedule(
        self,
        scheduled_id: ScheduledId | None,
        key: str | None,
        deliver_at: datetime | int | None,
        deliver_after: timedelta | float | None,
    ) -> ScheduleOutcome:
        self._check(scheduled_id, key)
        at_ms = due_ms(self._connections.clock, deliver_at, deliver_after)
        if at_ms is None:
            raise InvalidArgument(
                "the new delivery time is missing; give deliver_at or deliver_after"
            )
        after_ms = 0 if deliver_after is None else max(milliseconds(deliver_after), 1)
        calls = await self._calls()
        if scheduled_id is None:
            return await calls.move_named(
                self._topic, checked_schedule_key(key), at_ms, deliver_after_ms=after_ms
            )
        return await calls.move(self._topic, scheduled_id, at_ms, deliver_after_ms=after_ms)

    def _check(self, scheduled_id: ScheduledId | None, key: str | None) -> None:
        if (scheduled_id is None) == (key is None):
            raise InvalidArgument("give either a scheduled id or a schedule_key")
        if key is None and self._connections.sites.several:
            raise NotSupported(
                "cannot cancel or reschedule a message by its id: the service URL names several"
                " sites; give the message a schedule_key, or use a client that connects only to the"
                " site that issued the scheduled id"
            )

    async def _calls(self) -> Schedule:
        from magnetar.admin.any_broker import AnyBroker
        from magnetar.admin.schedule import Schedule

        name = TopicName.parse(self._topic)
        if self._connections.sites.several:
            await self._connections.lookup.layout(name.base)  # a lookup notices a failover
        if self._made is None:
            self._made = Schedule(AnyBroker(self._connections, f"{name.tenant}/{name.namespace}"))
        return self._made
