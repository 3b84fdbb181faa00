"""Producers and consumers that check that each acknowledged message arrives."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from magnetar import Client, Consumer, InitialPosition, Producer
from magnetar.concurrency.together import for_each
from magnetar.errors import OperationTimeout

AT_ONCE: Final = 128
TIMEOUT_MS: Final = 600_000
SPARE_ACKNOWLEDGEMENTS: Final = 20
"""Ageing stops this far before a snapshot, because a checkpoint adds some records too."""


@dataclass(slots=True)
class ActiveTopic:
    producer: Producer
    consumers: list[Consumer]
    unread: list[bytes] = field(default_factory=list)

    async def publish(self, count: int = 1) -> None:
        payloads = [os.urandom(100) for _ in range(count)]
        await asyncio.gather(*map(self.producer.send, payloads))
        self.unread += payloads

    async def consume(self) -> None:
        """Receive and acknowledge each message on its own. A lost one raises a timeout."""

        async def read(consumer: Consumer) -> None:
            missing = set(self.unread)
            while missing:
                try:
                    message = await consumer.receive(TIMEOUT_MS)
                except OperationTimeout as error:
                    error.add_note(f"{len(missing)} messages of {consumer.topic} did not arrive")
                    raise
                missing.discard(message.data)
                await consumer.acknowledge(message)

        await asyncio.gather(*map(read, self.consumers))
        self.unread.clear()


class Traffic:
    def __init__(self) -> None:
        self.topics: dict[str, ActiveTopic] = {}

    async def round(self) -> float:
        """Use each topic once. Return the time until all have acknowledged their publish."""
        began_s = time.monotonic()
        await asyncio.gather(*(topic.publish() for topic in self.topics.values()))
        published_s = time.monotonic() - began_s
        await asyncio.gather(*(topic.consume() for topic in self.topics.values()))
        return round(published_s, 3)

    async def age(self, until_snapshot: Mapping[str, int]) -> None:
        """Acknowledge messages until the state of these topics is just before its snapshot."""

        async def age(name: str) -> None:
            topic = self.topics[name]
            room = max(until_snapshot[name] - SPARE_ACKNOWLEDGEMENTS, 0)
            await topic.publish(room // len(topic.consumers))
            await topic.consume()

        await asyncio.gather(*(age(name) for name in until_snapshot if name in self.topics))


@asynccontextmanager
async def traffic_on(
    url: str, topics: Sequence[str], *, clients: int, subscriptions: int
) -> AsyncIterator[Traffic]:
    """The clients wait longer than by default, so that a long pause is measured."""
    traffic = Traffic()
    opened = [Client(url, operation_timeout_seconds=TIMEOUT_MS / 1000) for _ in range(clients)]

    async def activate(number: int) -> None:
        client = opened[number % clients]
        name = topics[number]
        producer = await client.create_producer(name, send_timeout_millis=TIMEOUT_MS)
        consumers = [
            await client.subscribe(name, f"worker-{index}", initial_position=InitialPosition.Latest)
            for index in range(subscriptions)
        ]
        traffic.topics[name] = ActiveTopic(producer, consumers)

    try:
        await for_each(activate, range(len(topics)), AT_ONCE)
        await traffic.round()
        yield traffic
    finally:
        await asyncio.gather(*(client.close() for client in opened))
