"""100,000 topics in one namespace, 1 % of them active, and the death of the owner of half."""

from __future__ import annotations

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
from demo.cluster import ProcessCluster
from demo.processes import stop
from magnetar import Client, Producer
from magnetar.wire.broker_pb2 import LookupRequest
from magnetar.wire.broker_pb2_grpc import BrokerStub
from tests.zookeeper_server import ZooKeeperServer

TOPICS: Final = 100_000
QUICK_TOPICS: Final = 2_000
AT_ONCE: Final = 64
PATIENCE_S: Final = 300
AS_SHIPPED: Final = ("-Xmx1000m", "-Dzookeeper.forceSync=yes")
"""ZooKeeper's own defaults. Its limit of 1 MB for a packet is never changed."""


def many_topics(beside: ProcessCluster, quick: bool) -> Figures:
    """On a cluster of its own, whose second broker joins just before the first is killed."""
    with tempfile.TemporaryDirectory(dir=beside.directory.parent) as folder:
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

    async with Client(cluster.service_url, operation_timeout_seconds=PATIENCE_S) as client:

        async def activate(name: str) -> None:
            producer = await client.create_producer(name, send_timeout_millis=PATIENCE_S * 1000)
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
        async with asyncio.timeout(PATIENCE_S):
            while len(await client.admin.brokers.list()) > 1:
                await asyncio.sleep(0.2)
        # Nobody takes an idle topic over until it is asked for, so a sample gives the rate.
        note("idle_taken_per_s", await _load(cluster.broker_addresses[1], idle[::10]))
    return figures


async def _slowest_send_ms(producers: Sequence[Producer], seconds: float) -> float:
    """One send at a time; 12 s include a round of maintenance over all loaded topics."""
    turns, end_s, slowest_s = cycle(producers), time.monotonic() + seconds, 0.0
    while (began_s := time.monotonic()) < end_s:
        await next(turns).send(b"next")
        slowest_s = max(slowest_s, time.monotonic() - began_s)
    return slowest_s * 1000


async def _load(address: str, names: Sequence[str]) -> float:
    """A lookup has the only broker take the topic and load it."""
    async with grpc.aio.insecure_channel(address) as channel:
        stub = BrokerStub(channel)

        async def look_up(name: str) -> None:
            reply = await stub.Lookup(LookupRequest(topic=name), timeout=PATIENCE_S)
            if reply.owner_address != address:
                raise ValueError(f"{address} did not take {name}: {reply}")

        return await _rate(look_up, names)


async def _rate(call: Callable[[str], Awaitable[object]], names: Sequence[str]) -> float:
    left, began_s = iter(names), time.monotonic()

    async def work() -> None:
        for name in left:
            await call(name)

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))
    return len(names) / (time.monotonic() - began_s)
