"""A benchmark of the pause that a resize causes to a producer, with 16 partitions."""

import asyncio
import time
from itertools import count
from statistics import median
from typing import Final

from bench.magnetar_rows import in_loop
from bench.percentiles import Figures
from magnetar import Client, ConsumerType
from magnetar.receiving.consuming import Consumer
from magnetar.sending.partitioned_producer import AnyProducer
from magnetar.sending.ticket import Ticket
from server.local.process_cluster import ProcessCluster

SIZES: Final = (16, 8, 16, 4, 16, 1, 16)
PAYLOAD: Final = b"x" * 1024
KEYS: Final = 1_000
PER_TICK: Final = 20
TICK_S: Final = 0.01
STEADY_S: Final = 2.0

_topics = count()


def resize(cluster: ProcessCluster, quick: bool) -> Figures:
    """Measure the longest time that any message waits for its receipt, during each resize."""
    return in_loop(_measure(cluster, SIZES[:3] if quick else SIZES))


async def _measure(cluster: ProcessCluster, sizes: tuple[int, ...]) -> Figures:
    topic, waits_s = f"resized-{next(_topics)}", list[float]()
    async with Client(cluster.service_url) as client, Client(cluster.service_url) as operator:
        await client.admin.topics.create(topic, 8)
        consumer = await client.subscribe(topic, "s", consumer_type=ConsumerType.KeyShared)
        producer = await client.create_producer(topic)
        load = [asyncio.create_task(one) for one in (_send(producer, waits_s), _consume(consumer))]
        pauses_s, calls_s = [], []
        await asyncio.sleep(STEADY_S)
        waits_s.clear()
        await asyncio.sleep(STEADY_S)
        steady_s = max(waits_s)
        for size in sizes:
            waits_s.clear()
            began_s = time.monotonic()
            await operator.admin.topics.resize(topic, size)
            calls_s.append(time.monotonic() - began_s)
            await asyncio.sleep(STEADY_S)
            await producer.flush()
            pauses_s.append(max(waits_s))
        for task in load:
            task.cancel()
        await asyncio.gather(*load, return_exceptions=True)
        await producer.close()
        await consumer.close()
        await client.admin.topics.delete(topic, force=True)
    return {
        "pause_max_ms": round(max(pauses_s) * 1000),
        "pause_median_ms": round(median(pauses_s) * 1000),
        "steady_max_ms": round(steady_s * 1000),
        "call_median_ms": round(median(calls_s) * 1000),
    }


async def _send(producer: AnyProducer, waits_s: list[float]) -> None:
    for first in count(0, PER_TICK):
        sent_s = time.monotonic()

        def done(_ticket: Ticket, sent_s: float = sent_s) -> None:
            waits_s.append(time.monotonic() - sent_s)

        for number in range(first, first + PER_TICK):
            producer.send(PAYLOAD, partition_key=f"key-{number % KEYS}").add_done_callback(done)
        await asyncio.sleep(TICK_S)


async def _consume(consumer: Consumer) -> None:
    while True:
        consumer.acknowledge_many(await consumer.receive_many())
