"""A producer's access to the delayed messages of its topic."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.errors import InvalidArgument, NotSupported
from magnetar.links.connection import Connections
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.send_options import due_ms, milliseconds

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

    async def cancel(self, scheduled_id: ScheduledId) -> ScheduleOutcome:
        return await self._calls.cancel(self._topic, scheduled_id)

    async def reschedule(
        self,
        scheduled_id: ScheduledId,
        deliver_at: datetime | int | None,
        deliver_after: timedelta | float | None,
    ) -> ScheduleOutcome:
        at_ms = due_ms(self._connections.clock, deliver_at, deliver_after)
        if at_ms is None:
            raise InvalidArgument(
                "the new delivery time is missing; give deliver_at or deliver_after"
            )
        after_ms = 0 if deliver_after is None else max(milliseconds(deliver_after), 1)
        return await self._calls.move(self._topic, scheduled_id, at_ms, deliver_after_ms=after_ms)

    @property
    def _calls(self) -> Schedule:
        if self._connections.sites.several:
            raise NotSupported(
                "cannot cancel or reschedule a message: the service URL names several sites; use a"
                " client that connects only to the site that issued the scheduled id"
            )
        if self._made is None:
            from magnetar.admin.any_broker import AnyBroker
            from magnetar.admin.schedule import Schedule

            self._made = Schedule(AnyBroker(self._connections))
        return self._made
