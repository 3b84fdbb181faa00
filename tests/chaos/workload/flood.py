"""A load that is too heavy for a history. It has the SDK's send timeout, and checks itself."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from typing import Final

from magnetar import Client, Consumer, MessageId, Producer
from tests.chaos.waiting import require, require_eventually

TOPIC: Final = "flood"
CHUNK: Final = 1_000
CHUNKS_IN_FLIGHT: Final = 64


class Flood:
    """Numbered messages of 100 bytes, at `rate` a second."""

    def __init__(self) -> None:
        self.rate = inf
        self.sent = self.received = 0
        self.stopping = False

    async def produce(self, producer: Producer) -> None:
        in_flight, due_s = [], time.monotonic()
        while not self.stopping:
            numbers = range(self.sent, self.sent + CHUNK)
            in_flight.append(await producer.send_many([b"%100d" % one for one in numbers]))
            self.sent += CHUNK
            if len(in_flight) > CHUNKS_IN_FLIGHT:
                await in_flight.pop(0)
            due_s = time.monotonic() if self.rate == inf else due_s + CHUNK / self.rate
            await asyncio.sleep(due_s - time.monotonic())
        await producer.flush()

    async def consume(self, consumer: Consumer) -> None:
        newest = MessageId.earliest
        while True:
            messages = await consumer.receive_many(10 * CHUNK)
            for message in messages:
                if (number := int(message.data)) == self.received:
                    self.received += 1
                else:
                    redelivered = number < self.received and message.message_id <= newest
                    require(redelivered, f"message {number} came in place of {self.received}")
            newest = max(newest, messages[-1].message_id)
            await consumer.acknowledge_cumulative(messages[-1])


@asynccontextmanager
async def flooding(client: Client) -> AsyncIterator[Flood]:
    """Run a flood during the block, which any client error ends. Then wait for all messages."""
    flood = Flood()
    async with (
        await client.subscribe(TOPIC, "all") as consumer,
        await client.create_producer(TOPIC) as producer,
        asyncio.TaskGroup() as tasks,
    ):
        consuming = tasks.create_task(flood.consume(consumer))
        producing = tasks.create_task(flood.produce(producer))
        yield flood
        flood.stopping = True
        await producing
        await require_eventually("the flood has arrived", lambda: flood.received == flood.sent)
        consuming.cancel()
    await client.admin.topics.delete(TOPIC, force=True)
