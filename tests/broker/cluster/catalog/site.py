"""A cluster for tests of the subscriptions of plain and partitioned topics."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import pytest

from broker.node import BrokerNode
from magnetar import Client, ConsumerType, InitialPosition
from metadata.store import child_names
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

TOPIC = "persistent://public/default/orders"
SHARED = {"consumer_type": ConsumerType.Shared}
EARLIEST = InitialPosition.Earliest
WAIT_MS = 30_000
both_kinds = pytest.mark.parametrize("partitions", [0, 4])


@dataclass
class Site:
    machine: InProcessCluster
    nodes: list[BrokerNode]
    client: Client

    @property
    def admin(self):
        return self.client.admin

    async def send(self, count, topic=TOPIC, prefix="m", **options):
        texts = [f"{prefix}{number}" for number in range(count)]
        async with await self.client.create_producer(topic) as producer:
            for text in texts:
                producer.send(text.encode(), partition_key=text, **options)
        return sorted(texts)

    async def stats(self, topic=TOPIC):
        return await self.admin.subscriptions.stats(topic, "s")

    async def backlog(self):
        return (await self.stats()).backlog_messages

    async def stored(self, folder):
        session = self.machine.store.open_session()
        try:
            return await child_names(session, folder)
        finally:
            await session.close()


@asynccontextmanager
async def site(partitions):
    async with AsyncExitStack() as stack:
        ground = await stack.enter_async_context(InProcessCluster())
        nodes = [await stack.enter_async_context(ground.broker(name)) for name in ("b1", "b2")]
        client = await stack.enter_async_context(Client(f"magnetar://{nodes[0].address}"))
        await eventually(lambda: all(len(node.broker.directory.all()) == 2 for node in nodes))
        await client.admin.topics.create(TOPIC, partitions)
        yield Site(ground, nodes, client)
