"""A broker with a client, and the messages that wait in a topic."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from magnetar import Client, ScheduledId
from magnetar.admin.schedule_values import ScheduledMessage
from tests.broker.administered import AdminServed, admin_served
from tests.broker.world import world


@asynccontextmanager
async def served() -> AsyncIterator[tuple[AdminServed, Client]]:
    async with world() as made, admin_served(made) as broker, Client(broker.url) as client:
        yield broker, client


async def waiting(client: Client, topic: str = "orders") -> dict[ScheduledId, ScheduledMessage]:
    page = await client.admin.schedule.list(topic)
    return {one.scheduled_id: one for one in page.messages}
