"""Streams that are never idle, and brokers that fall silent."""

import asyncio
from functools import partial

from magnetar import Client
from tests.client.memory_broker import MemoryCluster
from tests.support.waiting import eventually

INTERVAL_S = 0.05


def _is_above(counter: object, name: str, number: int) -> bool:
    return bool(getattr(counter, name) > number)


async def test_an_idle_stream_carries_frames_to_the_broker(cluster: MemoryCluster) -> None:
    cluster.keep_alive_ms = 10_000
    async with Client(cluster.url) as client:
        producer = await client.create_producer("t")
        consumer = await client.subscribe("t", "s")
        for part in (producer, consumer):
            before = cluster.empty_frames
            part._keep_alive._tick()  # type: ignore[union-attr]
            await eventually(partial(_is_above, cluster, "empty_frames", before))


async def test_a_broker_that_falls_silent_is_left(cluster: MemoryCluster) -> None:
    cluster.keep_alive_ms = round(INTERVAL_S * 1000)
    (broker,) = cluster.brokers
    async with Client(cluster.url, keep_alive_interval_seconds=INTERVAL_S) as client:
        for open_one in (client.create_producer("t"), client.subscribe("t", "s")):
            before = broker.streams_opened
            await open_one
            await eventually(partial(_is_above, broker, "streams_opened", before + 1))


async def test_a_broker_that_promises_nothing_may_be_silent(cluster: MemoryCluster) -> None:
    (broker,) = cluster.brokers
    async with Client(cluster.url, keep_alive_interval_seconds=INTERVAL_S) as client:
        await client.create_producer("t")
        await client.subscribe("t", "s")

        await asyncio.sleep(6 * INTERVAL_S)

        assert (broker.streams_opened, cluster.empty_frames) == (2, 0)
