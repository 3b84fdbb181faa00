"""A benchmark of 100,000 topics, 1 % of them active, in which the owner of half is killed."""

import asyncio
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from itertools import cycle
from pathlib import Path
from typing import Final

import grpc

from bench.magnetar_rows import in_loop, resident_mb
from bench.percentiles import Figures
from magnetar import Client, Producer
from magnetar.wire.broker_pb2 import LookupRequest
from magnetar.wire.broker_pb2_grpc import BrokerStub
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.zookeeper_server import ZooKeeperServer

TOPICS: Final = 100_000
QUICK_TOPICS: Final = 2_000
AT_ONCE: Final = 64
TIMEOUT_S: Final = 300
AS_SHIPPED: Final = ("-Xmx1000m", "-Dzookeeper.forceSync=yes")
"""ZooKeeper's own defaults. Its limit of 1 MB for a packet is never changed."""


def many_topics(outer: ProcessCluster, quick: bool) -> Figures:
    """Run the benchmark on a new cluster, whose second broker joins just before the kill."""
    with tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder:
        zookeeper = ZooKeeperServer(Path(folder, "zookeeper"), java_options=AS_SHIPPED)
        zookeeper.start()
        try:
            with ProcessCluster(
                Path(folder),
                metadata_url=f"zk://{zookeeper.address}/topics",
                broker_options=("--set", "idle_unload_s=3600"),
            ) as cluster:
                figures = in_loop(_measure(cluster, QUICK_TOPICS if quick else TOPICS))
                return {**figures, "zookeeper_mb": resident_mb(zookeeper.pid)}
        finally:
            zookeeper.kill()


async def _measure(cluster: ProcessCluster, count: int) -> Figures:
    names = [f"persistent://public/default/topic-{number:06}" for number in range(count)]
    owned, active = names[: count // 2], names[: count // 100]
    owner, successor = cluster.broker_names
    stop([cluster.children[successor]])
    figures: Figures = {}
    producers: list[Producer] = []

    def note(name: str, value: float) -> None:
        figures[name] = round(value, 2)
        print(f"  {name} {figures[name]}", flush=True)

    async with Client(cluster.service_url, operation_timeout_seconds=TIMEOUT_S) as client:

        async def activate(name: str) -> None:
            producer = await client.create_producer(name, send_timeout_millis=TIMEOUT_S * 1000)
            producers.append(producer)
            await producer.send(b"first")

        note("created_per_s", await _rate(client.admin.topics.create, names))
        note("activated_per_s", await _rate(activate, active))
        note("active_only_mb", resident_mb(cluster.children[owner].pid))
        idle = owned[len(active) :]
        note("loaded_per_s", await _load(cluster.broker_addresses[0], idle))
        note("owner_mb", resident_mb(cluster.children[owner].pid))
        note("send_max_ms", await _slowest_send_ms(producers, 1 if count < TOPICS else 12))
        await asyncio.to_thread(cluster.restart, successor)

        killed_s = time.monotonic()
        cluster.kill(owner)
        await asyncio.gather(*(producer.send(b"again") for producer in producers))
        note("active_back_s", time.monotonic() - killed_s)
        note("active_taken_per_s", len(active) / figures["active_back_s"])
        async with asyncio.timeout(TIMEOUT_S):
            while len(await client.admin.brokers.list()) > 1:
                await asyncio.sleep(0.2)
        # An idle topic is taken over only when it is used, so a sample gives the rate.
        note("idle_taken_per_s", await _load(cluster.broker_addresses[1], idle[::10]))
    return figures


async def _slowest_send_ms(producers: Sequence[Producer], seconds: float) -> float:
    """Return the longest latency of sequential sends.

    A duration of 12 s includes one maintenance pass over all loaded topics.
    """
    turns, end_s, slowest_s = cycle(producers), time.monotonic() + seconds, 0.0
    while (began_s := time.monotonic()) < end_s:
        await next(turns).send(b"next")
        slowest_s = max(slowest_s, time.monotonic() - began_s)
    return slowest_s * 1000


async def _load(address: str, names: Sequence[str]) -> float:
    """Make the only broker load these topics by looking them up, and return the rate."""
    async with grpc.aio.insecure_channel(address) as channel:
        stub = BrokerStub(channel)

        async def look_up(name: str) -> None:
            reply = await stub.Lookup(LookupRequest(topic=name), timeout=TIMEOUT_S)
            if reply.owner_address != address:
                raise ValueError(f"{address} did not become the owner of {name}: {reply}")

        return await _rate(look_up, names)


async def _rate(call: Callable[[str], Awaitable[object]], names: Sequence[str]) -> float:
    left, began_s = iter(names), time.monotonic()

    async def work() -> None:
        for name in left:
            await call(name)

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))
    return len(names) / (time.monotonic() - began_s)
