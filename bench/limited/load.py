"""Publishes numbered messages of 1 KB, and checks that the confirmed ones can be read back.

Batches have a fixed size. Otherwise a busy server would get larger ones, and seem faster.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import chain, cycle
from typing import Any, Final

from bench.limited.cluster import LimitedCluster
from bench.percentiles import Figures
from magnetar import Client, Consumer, Producer, Ticket, Tickets
from magnetar.concurrency.together import for_each
from magnetar.errors import MagnetarError

NUMBER_BYTES: Final = 20
PADDING: Final = os.urandom(1_024 - NUMBER_BYTES)
AT_ONCE: Final = 16
LIMIT_S: Final = 120
CLOSE_LIMIT_S: Final = 5
TICK_S: Final = 0.01
KEEPER: Final = "keeper"
"""The subscription that keeps all messages until they are read back."""


def numbered(number: int, padding: bytes = PADDING) -> bytes:
    return b"%020d%b" % (number, padding)


def number_of(payload: bytes) -> int:
    return int(payload[:NUMBER_BYTES])


@asynccontextmanager
async def connected(cluster: LimitedCluster) -> AsyncIterator[Client]:
    """Yield a client whose end neither waits for a dead broker nor reports failed sends again."""
    client = Client(cluster.service_url)
    try:
        yield client
    finally:
        with suppress(MagnetarError, TimeoutError):
            await asyncio.wait_for(client.close(), TICK_S if cluster.ended() else CLOSE_LIMIT_S)


@asynccontextmanager
async def in_background(*work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run the coroutines during the block. An error in one of them ends the block."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in work]
        yield
        for task in tasks:
            task.cancel()


async def count_lost(client: Client, confirmed: Mapping[str, Iterable[int]]) -> int:
    """Read the topics from their start, and return how many of these numbers they lack."""
    lost = []

    async def read(topic: str) -> None:
        missing = set(confirmed[topic])
        reader = await client.create_reader(topic)
        while missing and await reader.has_message_available():
            messages = await reader.read_many(10_000, timeout_millis=LIMIT_S * 1_000)
            missing.difference_update([number_of(message.data) for message in messages])
        await reader.close()
        lost.append(len(missing))

    await for_each(read, confirmed, AT_ONCE)
    return sum(lost)


class Publisher:
    """The producer of one topic, and the outcomes of its messages."""

    def __init__(self, producer: Producer, batch_messages: int) -> None:
        self._producer = producer
        self._batch_messages = batch_messages
        self._settled = asyncio.Event()
        self.confirmed_batches: list[range] = []
        self.sent = 0
        self.confirmed = 0
        self.failed = 0

    @property
    def pending(self) -> int:
        return self.sent - self.confirmed - self.failed

    async def send_batch(self) -> None:
        numbers = range(self.sent, self.sent + self._batch_messages)
        tickets = await self._producer.send_many([numbered(number) for number in numbers])
        self.sent = numbers.stop
        [*tickets][-1].add_done_callback(partial(self._settle, numbers, tickets))

    def _settle(self, numbers: range, tickets: Tickets, _last: Ticket) -> None:
        if tickets.error is None:
            self.confirmed_batches.append(numbers)
            self.confirmed += len(numbers)
        else:
            self.failed += len(numbers)
        self._settled.set()

    async def wait(self, *, pending_batches: int = 0) -> None:
        while self.pending > pending_batches * self._batch_messages:
            self._settled.clear()
            await self._settled.wait()

    async def publish(self, batches: int) -> None:
        for _ in range(batches):
            await self.send_batch()
        await self.wait()


class Load:
    """A publisher and a consumer on each of several topics."""

    def __init__(self, cluster: LimitedCluster, client: Client, *, batch_messages: int) -> None:
        self._cluster = cluster
        self._client = client
        self._batch_messages = batch_messages
        self._consumers: list[Consumer] = []
        self.publishers: dict[str, Publisher] = {}
        self._consumed = 0

    async def open(
        self, topics: int, prefix: str = "load", *, consuming: Sequence[Client] = ()
    ) -> None:
        consumer_clients = cycle(consuming or [self._client])

        async def open_topic(topic: str) -> None:
            producer = await self._client.create_producer(
                topic, batching_max_messages=self._batch_messages
            )
            assert isinstance(producer, Producer)
            await self._client.admin.subscriptions.create(topic, KEEPER)
            self._consumers.append(await next(consumer_clients).subscribe(topic, "bench"))
            self.publishers[topic] = Publisher(producer, self._batch_messages)
            await self.publishers[topic].publish(1)

        await for_each(open_topic, [f"{prefix}-{number}" for number in range(topics)], AT_ONCE)

    async def consume(self) -> None:
        async def consume(consumer: Consumer) -> None:
            while True:
                messages = await consumer.receive_many(10_000)
                self._consumed += len(messages)
                consumer.acknowledge_cumulative(messages[-1])

        await for_each(consume, self._consumers, len(self._consumers))

    async def saturate(self, *, pending_batches: int) -> None:
        """Keep this many batches of each topic unconfirmed: a closed loop."""

        async def publish(publisher: Publisher) -> None:
            while True:
                await publisher.wait(pending_batches=pending_batches - 1)
                await publisher.send_batch()

        await for_each(publish, self.publishers.values(), len(self.publishers))

    def counts(self) -> Figures:
        publishers = self.publishers.values()
        return {
            "offered": sum(publisher.sent for publisher in publishers),
            "confirmed": sum(publisher.confirmed for publisher in publishers),
            "failed": sum(publisher.failed for publisher in publishers),
            "consumed": self._consumed,
        }

    async def measure(self, seconds: float) -> Figures:
        """Return the rates of messages during the next seconds, and the cores in use."""
        began_s = time.monotonic()
        before = self.counts() | self._cluster.cpu_s()
        await asyncio.sleep(seconds)
        elapsed_s = time.monotonic() - began_s
        figures: Figures = {}
        for name, count in self.counts().items():
            figures[f"{name}_per_s"] = round((count - before[name]) / elapsed_s)
        for name, cpu_s in self._cluster.cpu_s().items():
            figures[f"{name}_cores"] = round((cpu_s - before[name]) / elapsed_s, 3)
        return figures

    async def settle(self) -> None:
        """Wait until no message is pending, and the consumers have caught up."""
        try:
            async with asyncio.timeout(LIMIT_S):
                for publisher in self.publishers.values():
                    await publisher.wait()
                while self._consumed < self.counts()["confirmed"]:
                    await asyncio.sleep(TICK_S)
        except TimeoutError:
            raise TimeoutError(f"the load did not end in {LIMIT_S} s: {self.counts()}") from None

    def confirmed(self) -> dict[str, Iterable[int]]:
        return {
            topic: chain.from_iterable(publisher.confirmed_batches)
            for topic, publisher in self.publishers.items()
        }
