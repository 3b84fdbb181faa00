"""Benchmarks of what an idle Kafka consumer, and short-lived Kafka producers, cost a broker."""

import asyncio
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

from bench.magnetar_rows import in_loop, resident_mb
from bench.percentiles import Figures
from bench.usage import processor_s
from broker.protocols.kafka.messages.records import InitProducerIdRequest
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.kafka.raw import connected
from tests.sim.kafka.wire import batch

TOPIC: Final = "bench"
QUICK_SHARE: Final = 10
WAIT_S: Final = 300

PARTITIONS: Final = 1_000
SETTLE_S: Final = 30
"""Long enough for the first commits to reach their partitions."""
IDLE_S: Final = 60

PRODUCERS: Final = 100_000
AT_ONCE: Final = 32
STEPS: Final = 10
WARM_STEPS: Final = 3
"""The steps in which the topic reaches the number of producers that it remembers."""


@contextmanager
def _broker(outer: ProcessCluster, partitions: int) -> Iterator[tuple[Address, int]]:
    """Start a cluster with one broker and a topic. Yield the broker's Kafka address and pid."""

    async def create(address: Address) -> None:
        async with connected(address) as client:
            if (created := await client.create(TOPIC, partitions)).error:
                raise ValueError(created.message)

    with (
        tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder,
        ProcessCluster(Path(folder), brokers=1, kafka=True) as cluster,
    ):
        (name,) = cluster.broker_names
        in_loop(create(address := Address(LOOPBACK, cluster.kafka_ports[name])))
        yield address, cluster.children[name].pid


def idle_consumer(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure the broker's CPU time while a group's only member waits, with default settings."""
    from confluent_kafka import Consumer, Producer

    share = QUICK_SHARE if quick else 1
    partitions = PARTITIONS // share
    with _broker(outer, partitions) as (address, pid):
        servers: dict[str, Any] = {"bootstrap.servers": str(address), "log_level": 0}
        producer = Producer(servers | {"enable.idempotence": True})
        consumer = Consumer(servers | {"group.id": "bench", "auto.offset.reset": "earliest"})

        def exchange() -> None:
            """Send a record through each partition, which shows that the consumer reads all."""
            for index in range(partitions):
                producer.produce(TOPIC, b"x", partition=index)
            producer.flush(WAIT_S)
            received = consumer.consume(partitions, WAIT_S)
            if len({one.partition() for one in received if not one.error()}) != partitions:
                raise ValueError(
                    f"the consumer did not get a record of all {partitions} partitions"
                )

        def percent(wait: Callable[[float], object], seconds: float) -> float:
            before_s, began_s = processor_s(pid), time.monotonic()
            if wait(seconds):
                raise ValueError("the idle consumer received something")
            return round(100 * (processor_s(pid) - before_s) / (time.monotonic() - began_s), 1)

        with closing(consumer):
            consumer.subscribe([TOPIC])
            exchange()
            percent(consumer.poll, SETTLE_S / share)
            figures = {"core_percent": percent(consumer.poll, IDLE_S / share)}
            exchange()
    return figures


async def _produce_once(address: Address) -> int:
    """Connect, get a producer id, store one record and disconnect. Return its offset."""
    async with connected(address) as client:
        producer_id = (await client.call(InitProducerIdRequest())).producer_id
        content = batch(bytes(100), producer_id=producer_id, producer_epoch=0, base_sequence=0)
        if (result := await client.produce(TOPIC, content)).error:
            raise ValueError(f"a batch was refused: {result.message}")
        return result.base_offset


async def _produce(address: Address, count: int) -> set[int]:
    offsets, left = set[int](), iter(range(count))

    async def work() -> None:
        for _ in left:
            offsets.add(await _produce_once(address))

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))
    return offsets


def short_lived_producers(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure the broker's memory after each tenth of 100,000 idempotent producers."""
    count = PRODUCERS // (QUICK_SHARE if quick else 1)
    with _broker(outer, 1) as (address, pid):
        offsets, sizes_mb, began_s = set[int](), [resident_mb(pid)], time.monotonic()
        for step in range(1, STEPS + 1):
            offsets |= in_loop(_produce(address, count // STEPS))
            sizes_mb.append(resident_mb(pid))
            print(f"  {step * count // STEPS} producers: {sizes_mb[-1]} MB", flush=True)
        seconds = time.monotonic() - began_s
    return {
        "grown_mb": round(max(sizes_mb[WARM_STEPS:]) - sizes_mb[WARM_STEPS], 1),
        "missing": count - len(offsets),
        "first_mb": sizes_mb[0],
        "warm_mb": sizes_mb[WARM_STEPS],
        "last_mb": sizes_mb[-1],
        "producers_per_s": round(count / seconds),
    }
