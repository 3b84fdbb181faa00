"""Fixtures for an in-memory cluster and its client, and a real broker for the blocking SDK."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack

import pytest

from magnetar.client import Client
from tests.broker.administered import admin_served
from tests.broker.world import world
from tests.client.memory_broker import MemoryCluster


@pytest.fixture
async def cluster() -> AsyncIterator[MemoryCluster]:
    cluster = MemoryCluster()
    await cluster.start_broker()
    yield cluster
    await cluster.stop()


@pytest.fixture
async def client(cluster: MemoryCluster) -> AsyncIterator[Client]:
    async with Client(cluster.url) as client:
        yield client


@pytest.fixture
def url() -> Iterator[str]:
    """Yield the URL of a broker on the blocking SDK's loop, since gRPC needs one per process."""
    from magnetar.sync import THREAD

    stack = AsyncExitStack()

    async def start() -> str:
        made = await stack.enter_async_context(world())
        return (await stack.enter_async_context(admin_served(made))).url

    found = THREAD.run(start())
    yield found
    THREAD.run(stack.aclose())
