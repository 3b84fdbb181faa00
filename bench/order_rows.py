"""A benchmark of adding consumers to a key_shared subscription."""

import asyncio
import time
from typing import Final

from bench.magnetar_rows import in_loop, new_topic
from bench.percentiles import Figures
from magnetar import Client, Consumer, ConsumerType, InitialPosition
from server.local.process_cluster import ProcessCluster

KEYS: Final = 60
WORK_S: Final = 0.01
"""A worker's time per message. It makes the rate proportional to the number of workers."""
ALONE_S: Final = 3.0
JOINING: Final = 3
WATCHED_S: Final = 6.0
WINDOW_S: Final = 0.5
FASTER: Final = 2.0
"""The speed-up to wait for. Four workers can reach 4."""
KEYED_BACKLOG: Final = 4_000


class _Workers:
    """Slow consumers that record when they finish messages, and any reordering within a key."""

    def __init__(self) -> None:
        self.done_s: list[float] = []
        self.disorder = 0
        self._last: dict[str, int] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def add(self, consumer: Consumer) -> None:
        self._tasks.append(asyncio.create_task(self._work(consumer)))

    async def _work(self, consumer: Consumer) -> None:
        while True:
            message = await consumer.receive()
            await asyncio.sleep(WORK_S)
            key, number = message.partition_key or "", int(message.data)
            self.disorder += number <= self._last.get(key, -1)
            self._last[key] = number
            self.done_s.append(time.perf_counter())
            await consumer.acknowledge(message)

    def rate(self, start_s: float, end_s: float) -> float:
        return sum(start_s <= at < end_s for at in self.done_s) / (end_s - start_s)

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def _scaling_up(url: str, topic: str) -> Figures:
    workers = _Workers()
    async with Client(url) as client:

        async def join() -> None:
            workers.add(
                await client.subscribe(
                    topic,
                    "group",
                    consumer_type=ConsumerType.KeyShared,
                    receiver_queue_size=10,
                    initial_position=InitialPosition.Earliest,
                )
            )

        await join()
        async with await client.create_producer(
            topic, batching_max_allowed_size_in_bytes=2_000
        ) as producer:
            for number in range(KEYED_BACKLOG):
                await producer.ready()
                producer.send(b"%d" % number, partition_key=f"key-{number % KEYS}")
            await producer.flush()
        began_s = time.perf_counter()
        await asyncio.sleep(ALONE_S)
        joined_s = time.perf_counter()
        for _ in range(JOINING):
            await join()
        await asyncio.sleep(WATCHED_S)
        await workers.stop()
    alone = workers.rate(began_s, joined_s)
    return {
        "rise_s": _risen_s(workers, joined_s, FASTER * alone),
        "disorder": workers.disorder,
        "alone_per_s": round(alone),
        "together_per_s": round(workers.rate(joined_s + WATCHED_S / 2, joined_s + WATCHED_S)),
    }


def _risen_s(workers: _Workers, joined_s: float, wanted: float) -> float:
    """Return the time from the first join to the end of the first window at the wanted rate."""
    step_s = WINDOW_S / 5
    for step in range(round((WATCHED_S - WINDOW_S) / step_s)):
        start_s = joined_s + step * step_s
        if workers.rate(start_s, start_s + WINDOW_S) >= wanted:
            return round(start_s + WINDOW_S - joined_s, 2)
    raise ValueError(f"the consumers did not reach {wanted:.0f} messages per second")


def scaling_up(cluster: ProcessCluster, _quick: bool) -> Figures:
    """Measure how soon a key_shared subscription doubles its rate after three consumers join."""
    return in_loop(_scaling_up(cluster.service_url, new_topic()))
