"""More streams than a proxy lets through one connection."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from magnetar import Client
from magnetar.links.channels import Channels
from magnetar.wire.options import SERVER_OPTIONS
from tests.client.memory_broker import MemoryBroker, MemoryCluster

STREAMS_A_CONNECTION = 100  # what the strictest of the usual proxies allow
PARTS = 250


@pytest.fixture
async def strict() -> AsyncIterator[MemoryCluster]:
    cluster = MemoryCluster()
    broker = MemoryBroker(
        cluster, (*SERVER_OPTIONS, ("grpc.max_concurrent_streams", STREAMS_A_CONNECTION))
    )
    await broker.start()
    cluster.brokers.append(broker)
    cluster.owner = broker.address
    yield cluster
    await cluster.stop()


@pytest.mark.extended
async def test_one_client_takes_as_many_connections_as_it_needs(strict: MemoryCluster) -> None:
    async with Client(strict.url, operation_timeout_seconds=20) as client:
        producers = await asyncio.gather(
            *(client.create_producer(f"t{number % 5}") for number in range(PARTS))
        )
        await asyncio.gather(*(producer.send(b"x") for producer in producers))
        assert await client.partitions_of("t1") == 0

        # A call failed on one of the connections: those that work go on.
        opened = strict.brokers[0].streams_opened  # a busy server has some opened twice
        client._connections.channels.forget(strict.owner)
        await asyncio.gather(*(producer.send(b"y") for producer in producers))
        assert strict.brokers[0].streams_opened == opened

    assert sum(len(strict.topic(f"t{number}").payloads()) for number in range(5)) == 2 * PARTS


@pytest.mark.extended
async def test_calls_that_wait_for_the_first_connection_do_not_all_use_it(strict, monkeypatch):
    counts, ended = [], Channels._ended

    def count_and_end(channels, channel):
        counts.append(channels._calls[channel])
        ended(channels, channel)

    monkeypatch.setattr(Channels, "_ended", count_and_end)
    async with Client(strict.url) as client:
        await asyncio.gather(*(client.create_producer("t") for _ in range(PARTS)))

    assert max(counts) <= STREAMS_A_CONNECTION
