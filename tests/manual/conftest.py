"""A broker that restarts under its client, and a partitioned topic."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from magnetar import Client, Message
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

TOPIC = "orders"
PARTITIONS = 3
KEYS = 10
WAIT_MS = 30_000


class Server:
    def __init__(self, ground: InProcessCluster, crashes: bool) -> None:
        self._ground = ground
        self._crashes = crashes
        self._running = AsyncExitStack()
        self.address = Address(LOOPBACK, free_port())

    async def start(self) -> None:
        self.node = await self._running.enter_async_context(
            self._ground.broker("b1", listen=self.address)
        )

    async def stop(self) -> None:
        await self._running.aclose()

    async def restart(self) -> None:
        """Restart the broker. In a crash, its topics write nothing more and leave ledgers open."""
        if self._crashes:
            self.node.broker.registry.abandon_all()
        await self.stop()
        await self.start()


@pytest.fixture(params=["crash", pytest.param("stop", marks=pytest.mark.slow)])
async def server(request: pytest.FixtureRequest) -> AsyncIterator[Server]:
    async with InProcessCluster() as ground:
        server = Server(ground, crashes=request.param == "crash")
        await server.start()
        yield server
        await server.stop()


@pytest.fixture
async def client(server: Server) -> AsyncIterator[Client]:
    async with Client(
        f"magnetar://{server.address}", initial_backoff_interval_ms=5, max_backoff_interval_ms=20
    ) as client:
        await client.admin.topics.create(TOPIC, partitions=PARTITIONS)
        yield client


def key_of(number: int) -> str:
    return f"key-{number % KEYS}"


def numbers(messages: Iterable[Any]) -> list[int]:
    return [int(message.data) for message in messages]


def by_key(found: Iterable[int]) -> list[int]:
    """Group the numbers by key, keeping their order within each key."""
    return sorted(found, key=key_of)


async def publish(client: Client, sent: Iterable[int], **options: Any) -> None:
    async with await client.create_producer(TOPIC) as producer:
        await asyncio.gather(
            *(
                producer.send(b"%d" % n, {"number": str(n)}, partition_key=key_of(n), **options)
                for n in sent
            )
        )


async def receive(consumer: Any, count: int) -> list[Message]:
    return [await consumer.receive(WAIT_MS) for _ in range(count)]


async def stored(client: Client, topic: str = TOPIC) -> list[Message]:
    await client.admin.topics.get(topic)  # a reader would create it before replication does
    async with await client.create_reader(topic) as reader:
        found = []
        while await reader.has_message_available():
            found += await reader.read_many()
    return found


async def until_backlog(client: Client, subscription: str, count: int) -> None:
    async def backlog() -> list[int]:
        return [(await client.admin.subscriptions.stats(TOPIC, subscription)).backlog_messages]

    await eventually(backlog, [count])
