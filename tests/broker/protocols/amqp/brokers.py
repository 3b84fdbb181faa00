"""Fixtures with AMQP brokers that a test starts and stops."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from magnetar import Client
from tests.broker.protocols.amqp.raw import connected
from tests.support.cluster import InProcessCluster

NAMESPACE = "persistent://public/default"


@pytest.fixture(autouse=True)
def short_leases(monkeypatch):
    monkeypatch.setattr("broker.features.queues.leases.LEASE_S", 0.3)
    for module in ("leases", "exchanges.follower"):
        monkeypatch.setattr(f"broker.features.queues.{module}.USED_LEASE_S", 0.27)
    monkeypatch.setattr("broker.features.queues.exchanges.follower.RENEW_S", 0.1)
    monkeypatch.setattr("broker.features.queues.exchanges.queue_locator.DIRECTORY_LAG_S", 0.05)
    monkeypatch.setattr("broker.features.queues.coordinator.TICK_S", 0.05)


class Cluster:
    def __init__(self, made, stack) -> None:
        self._made, self._stack = made, stack
        self.nodes = []

    async def add(self, **options):
        name = f"b{len(self.nodes)}"
        node = await self._stack.enter_async_context(
            self._made.broker(name, amqp_port=0, **options)
        )
        self.nodes.append(node)
        return node

    async def client(self, node, **options):
        return await self._stack.enter_async_context(connected(node.amqp_address, **options))

    async def sdk(self):
        return await self._stack.enter_async_context(Client(f"magnetar://{self.nodes[0].address}"))

    def loaded(self, name):
        found = ((one, one.broker.registry.get(f"{NAMESPACE}/{name}")) for one in self.nodes)
        return next(one for one in found if one[1] is not None)

    async def reload(self, name, how):
        node, topic = self.loaded(name)
        topic.abandon() if how == "abandon" else await node.broker.unload(topic)

    async def kill(self, node):
        await node.abort()
        await node._store.close()
        node.stop = lambda: asyncio.sleep(0)


@pytest.fixture
async def cluster():
    async with InProcessCluster() as made, AsyncExitStack() as stack:
        yield Cluster(made, stack)


@pytest.fixture
async def raw(cluster):
    """A client of the only broker, which has the queue `q`."""
    client = await cluster.client(await cluster.add())
    await client.declare("q")
    return client
