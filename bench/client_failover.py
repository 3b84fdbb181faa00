"""Benchmarks of the pause of a Kafka or Pulsar producer whose topic's owner is killed."""

import asyncio
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.magnetar_rows import in_loop
from bench.many_topics import AS_SHIPPED
from bench.percentiles import Figures
from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.kafka.raw import connected
from tests.zookeeper_server import ZooKeeperServer

BROKERS: Final = 3
KILLS: Final = 5
QUICK_KILLS: Final = 2
INTERVAL_S: Final = 0.01
WARM_RECEIPTS: Final = 150
MAX_WAIT_S: Final = 60
PAYLOAD: Final = bytes(1_024)

OnResult = Callable[[bool], None]
Send = Callable[[OnResult], None]
Connect = Callable[[ProcessCluster, str], AbstractContextManager[Send]]


def kafka_owner_killed(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure the pauses of a confluent-kafka producer with default settings."""
    return _run(outer, quick, _kafka_producer)


def pulsar_owner_killed(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure the pauses of a producer of Pulsar's Python client with default settings."""
    return _run(outer, quick, _pulsar_producer)


@contextmanager
def _kafka_producer(cluster: ProcessCluster, topic: str) -> Iterator[Send]:
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": cluster.kafka_servers, "log_level": 0})

    def send(on_result: OnResult) -> None:
        producer.produce(topic, PAYLOAD, on_delivery=lambda error, _: on_result(error is None))
        producer.poll(0)

    yield send
    producer.flush(MAX_WAIT_S)


@contextmanager
def _pulsar_producer(cluster: ProcessCluster, topic: str) -> Iterator[Send]:
    import pulsar

    silent = pulsar.FileLogger(pulsar.LoggerLevel.Error, "/dev/null")
    with closing(pulsar.Client(cluster.pulsar_url, logger=silent)) as client:
        producer = client.create_producer(topic)
        yield lambda on_result: producer.send_async(
            PAYLOAD, lambda result, _: on_result(result == pulsar.Result.Ok)
        )
        producer.flush()


def _run(outer: ProcessCluster, quick: bool, connect: Connect) -> Figures:
    pauses_s, results = list[float](), list[bool]()
    with tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder:
        zookeeper = ZooKeeperServer(Path(folder, "zookeeper"), java_options=AS_SHIPPED)
        zookeeper.start()
        try:
            url = f"zk://{zookeeper.address}/failover"
            with ProcessCluster(
                Path(folder), brokers=BROKERS, metadata_url=url, kafka=True, pulsar=True
            ) as cluster:
                for number in range(QUICK_KILLS if quick else KILLS):
                    owner = in_loop(_create(cluster, topic := f"topic-{number}"))
                    with connect(cluster, topic) as send:
                        pauses_s.append(in_loop(_pause_s(cluster, topic, owner, send, results)))
                    cluster.restart(owner)
        finally:
            zookeeper.kill()
    return {
        "max_pause_s": round(max(pauses_s), 2),
        "median_pause_s": round(median(pauses_s), 2),
        "errors": results.count(False),
    }


async def _create(cluster: ProcessCluster, topic: str) -> str:
    """Create a topic, and return the name of its owner."""
    async with Client(cluster.service_url) as client, await client.create_producer(topic):
        return await cluster.owner_of(topic)


async def _pause_s(
    cluster: ProcessCluster, topic: str, owner: str, send: Send, results: list[bool]
) -> float:
    """Return the time from the kill to the first receipt of a message that was sent after it."""

    async def send_until(receipts: int) -> float:
        times_s: list[float] = []
        async with asyncio.timeout(MAX_WAIT_S):
            while len(times_s) < receipts:
                send(partial(note, times_s))
                await asyncio.sleep(INTERVAL_S)
        return times_s[0]

    def note(times_s: list[float], is_stored: bool) -> None:
        results.append(is_stored)
        if is_stored:
            times_s.append(time.monotonic())

    await send_until(WARM_RECEIPTS)
    # The worst case: every broker has just seen that the owner is alive.
    for port in cluster.kafka_ports.values():
        async with connected(Address(LOOPBACK, port)) as client:
            await client.metadata(topic)
    killed_s = time.monotonic()
    cluster.kill(owner)
    return await send_until(1) - killed_s
