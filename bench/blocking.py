"""A benchmark of the blocking SDK's calls for single messages, beside the asynchronous SDK's."""

from __future__ import annotations

import statistics
import time
from typing import Final

from bench.magnetar_rows import in_loop, new_topic
from bench.percentiles import Figures
from magnetar import Client, sync
from magnetar.errors import ProducerQueueFull
from server.local.process_cluster import ProcessCluster

MESSAGES: Final = 100_000
QUICK_MESSAGES: Final = 10_000
ROUNDS: Final = 5
PAYLOAD: Final = bytes(1_024)
WAIT_MS: Final = 30_000


def blocking(cluster: ProcessCluster, quick: bool) -> Figures:
    """Publish and then consume a backlog with each SDK in turn, one call per message."""
    url, count = cluster.service_url, QUICK_MESSAGES if quick else MESSAGES
    rounds = [
        (*_blocking_seconds(url, count), *in_loop(_asynchronous_seconds(url, count)))
        for _ in range(1 if quick else ROUNDS)
    ]
    send_s, receive_s, async_send_s, async_receive_s = zip(*rounds, strict=True)
    return {
        "send_per_s": round(count / statistics.median(send_s)),
        "send_ratio": _median_ratio(async_send_s, send_s),
        "receive_per_s": round(count / statistics.median(receive_s)),
        "receive_ratio": _median_ratio(async_receive_s, receive_s),
    }


def _median_ratio(above: tuple[float, ...], below: tuple[float, ...]) -> float:
    return round(statistics.median(one / other for one, other in zip(above, below, strict=True)), 2)


def _blocking_seconds(url: str, count: int) -> tuple[float, float]:
    topic = new_topic()
    with sync.Client(url) as client:
        client.subscribe(topic, "bench").close()
        began_s = time.perf_counter()
        with client.create_producer(topic) as producer:
            for _ in range(count):
                producer.send_async(PAYLOAD)
        sent_s = time.perf_counter()
        with client.subscribe(topic, "bench") as consumer:
            for _ in range(count):
                message = consumer.receive(WAIT_MS)
                assert len(message.data) == len(PAYLOAD)
                consumer.acknowledge_async(message)
        return sent_s - began_s, time.perf_counter() - sent_s


async def _asynchronous_seconds(url: str, count: int) -> tuple[float, float]:
    topic = new_topic()
    async with Client(url) as client:
        await (await client.subscribe(topic, "bench")).close()
        began_s = time.perf_counter()
        async with client.create_producer(topic) as producer:
            for _ in range(count):
                try:
                    producer.send(PAYLOAD)
                except ProducerQueueFull:
                    await producer.ready()
                    producer.send(PAYLOAD)
        sent_s = time.perf_counter()
        async with client.subscribe(topic, "bench") as consumer:
            for _ in range(count):
                message = await consumer.receive(WAIT_MS)
                assert len(message.data) == len(PAYLOAD)
                consumer.acknowledge(message)
        return sent_s - began_s, time.perf_counter() - sent_s
