"""pika for tests whose brokers run on the test's own event loop."""

import asyncio
from contextlib import asynccontextmanager

import pika

from tests.broker.protocols.amqp.conftest import Inbox, confirming


class Channel:
    """A channel with confirms. Each method of pika's channel is a coroutine here."""

    def __init__(self, channel) -> None:
        self._channel = channel

    def __getattr__(self, name):
        method = getattr(self._channel, name)
        return lambda *values, **options: asyncio.to_thread(method, *values, **options)

    async def send(self, key, count=1, exchange="", mandatory=False) -> None:
        for _ in range(count):
            await self.basic_publish(exchange, key, b"job", mandatory=mandatory)

    async def hold(self, queue, prefetch, tag="worker") -> list[int]:
        """Start a consumer that acknowledges nothing, and return its tags once it is full."""
        await self.basic_qos(prefetch_count=prefetch)
        inbox = await asyncio.to_thread(Inbox, self._channel, queue, consumer_tag=tag)
        await asyncio.to_thread(inbox.bodies, prefetch)
        return [method.delivery_tag for method, _, _ in inbox]


@asynccontextmanager
async def pika_channel(address, namespace, role, token):
    credentials = pika.PlainCredentials(role, f"token:{token}")
    parameters = pika.ConnectionParameters(
        address.host, address.port, namespace, credentials, heartbeat=0
    )
    connection = await asyncio.to_thread(pika.BlockingConnection, parameters)
    try:
        yield Channel(await asyncio.to_thread(confirming, connection))
    finally:
        await asyncio.to_thread(connection.close)
