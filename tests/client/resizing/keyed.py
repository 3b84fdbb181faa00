"""Keyed traffic whose order can be checked, and a cluster without a delay for removals."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from itertools import count

from broker.node import BrokerNode
from magnetar import Client, Message
from magnetar.errors import OperationTimeout
from tests.broker.topic.replication.clusters import LIMITS as REPLICATING
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

TOPIC = "persistent://public/default/orders"
WAIT_MS = 30_000
QUIET_MS = 300
"""The time for which a test waits to see that nothing arrives."""
POLL_S = 0.1
"""The pause between checks that ask every partition."""
KEYS = 23
LIMITS = replace(REPLICATING, partition_removal_delay_s=0)


def partition(number: int) -> str:
    return f"{TOPIC}-partition-{number}"


class Traffic:
    """Sends numbered messages, whose keys take turns."""

    def __init__(self, producer) -> None:
        self.producer = producer
        self.tickets = []
        self._numbers = count()

    def queue(self, messages: int = 100, **options) -> None:
        for _ in range(messages):
            number = next(self._numbers)
            self.tickets.append(
                self.producer.send(b"%d" % number, partition_key=f"k{number % KEYS}", **options)
            )

    async def send(self, messages: int = 100) -> None:
        self.queue(messages)
        await self.producer.flush()

    @asynccontextmanager
    async def running(self, per_tick: int = 10, tick_s: float = 0.005) -> AsyncIterator[None]:
        async def run() -> None:
            while True:
                self.queue(per_tick)
                await asyncio.sleep(tick_s)

        task = asyncio.create_task(run())
        try:
            yield
        finally:
            task.cancel()
        await asyncio.wait([task])
        assert task.cancelled(), task.exception()
        await self.producer.flush()

    def check(self, messages: Iterable[Message], *, repeats: bool = False) -> None:
        """Assert that each message was stored once, and first arrived in the order of its key."""
        ids, by_key = {}, defaultdict(list)
        for message in messages:
            number = int(message.data)
            if number in ids:
                assert repeats and ids[number] == message.message_id, f"{number} came twice"
            else:
                ids[number] = message.message_id
                by_key[message.partition_key].append(number)
        assert sorted(ids) == list(range(len(self.tickets)))
        for key, numbers in by_key.items():
            assert numbers == sorted(numbers), f"{key} is out of order"


async def consumed(consumer, messages: int) -> list[Message]:
    """Receive and acknowledge exactly this many messages."""
    found: list[Message] = []
    while len(found) < messages:
        more = await consumer.receive_many(min(messages - len(found), 17), WAIT_MS)
        found += more
        await consumer.acknowledge_many(more)
    return found


async def available(consumer) -> list[Message]:
    """Return what arrives until it is quiet, without acknowledging it."""
    found: list[Message] = []
    for _ in range(1_000):
        try:
            found += await consumer.receive_many(timeout_millis=QUIET_MS)
        except OperationTimeout:
            break
    return found


async def read(reader, messages: int) -> list[Message]:
    return [await reader.read_next(WAIT_MS) for _ in range(messages)]


@dataclass
class Cluster:
    machine: InProcessCluster
    nodes: list[BrokerNode]
    client: Client

    @property
    def url(self) -> str:
        return "magnetar://" + ",".join(str(node.address) for node in self.nodes)

    @property
    def topics(self):
        return self.client.admin.topics

    async def create(self, partitions: int, *subscriptions: str, topic: str = TOPIC) -> None:
        await self.topics.create(topic, partitions)
        for name in subscriptions:
            await self.client.admin.subscriptions.create(topic, name)

    async def traffic(self, **options) -> Traffic:
        return Traffic(await self.client.create_producer(TOPIC, **options))

    async def resize(self, partitions: int) -> None:
        assert (await self.topics.resize(TOPIC, partitions)).partitions == partitions

    async def maintain(self, topic: str = TOPIC) -> int:
        """Run retention and the topic scan once. Return the number of draining partitions."""
        await self.topics.stats(topic)
        for node in self.nodes:
            for loaded in node.broker.registry.all():
                if not loaded.closing:
                    await loaded.log.managed.roll()  # retention would wait until it is idle
                await node.broker.parts.maintenance.maintain(loaded)
        await self.nodes[0].broker.topic_scanner.remove_drained(topic)
        return (await self.topics.get(topic)).draining_partitions

    async def until_drained(self, topic: str = TOPIC) -> None:
        async def is_drained() -> bool:
            return not await self.maintain(topic)

        await eventually(is_drained, pause_s=POLL_S)


@asynccontextmanager
async def running_cluster(brokers: int = 2, limits=LIMITS) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        ground = await stack.enter_async_context(InProcessCluster())
        nodes = [
            await stack.enter_async_context(ground.broker(f"b{number}", limits=limits))
            for number in range(brokers)
        ]
        cluster = Cluster(ground, nodes, None)
        cluster.client = await stack.enter_async_context(Client(cluster.url))
        yield cluster
