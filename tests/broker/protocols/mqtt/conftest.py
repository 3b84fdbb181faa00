from contextlib import AsyncExitStack

import pytest

from magnetar import Client
from tests.broker.protocols.mqtt.raw import connected
from tests.support.cluster import InProcessCluster

TOPIC = "persistent://public/default/mqtt"


class Cluster:
    def __init__(self, made, stack) -> None:
        self._made, self._stack = made, stack
        self.nodes = []

    async def add(self, **options):
        broker = self._made.broker(f"b{len(self.nodes)}", mqtt_port=0, **options)
        self.nodes.append(await self._stack.enter_async_context(broker))
        return self.nodes[-1]

    async def client(self, client_id="", node=None, **options):
        address = (node or self.nodes[0]).mqtt_address
        return await self._stack.enter_async_context(connected(address, client_id, **options))

    async def sdk(self):
        return await self._stack.enter_async_context(Client(f"magnetar://{self.nodes[0].address}"))

    @property
    def owner(self):
        return next(one for one in self.nodes if one.broker.registry.get(TOPIC))

    @property
    def topic(self):
        return self.owner.broker.registry.get(TOPIC)

    async def reload(self, how):
        topic = self.topic
        if how == "snapshot":
            await topic.state.compact()
        await self.owner.broker.unload(topic) if how == "unload" else topic.abandon()


@pytest.fixture
async def empty_cluster():
    async with InProcessCluster() as made, AsyncExitStack() as stack:
        yield Cluster(made, stack)


@pytest.fixture
async def cluster(empty_cluster):
    await empty_cluster.add()
    return empty_cluster
