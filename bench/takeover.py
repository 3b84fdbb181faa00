"""A benchmark in which the owner of 1,000 active topics is killed, and one broker takes them."""

from __future__ import annotations

import asyncio
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.magnetar_rows import in_loop
from bench.many_topics import AS_SHIPPED
from bench.percentiles import Figures
from demo.cluster import ProcessCluster
from demo.processes import stop
from magnetar import Client, Producer
from tests.zookeeper_server import ZooKeeperServer

TOPICS: Final = 1_000
QUICK_TOPICS: Final = 100
AT_ONCE: Final = 16
CHECKPOINTS_S: Final = 12
"""After this time, each topic has a checkpoint, and so two open ledgers to recover."""


def takeover(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure how long one client with default timeouts needs to publish to every topic again."""
    with tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder:
        zookeeper = ZooKeeperServer(Path(folder, "zookeeper"), java_options=AS_SHIPPED)
        zookeeper.start()
        try:
            url = f"zk://{zookeeper.address}/takeover"
            with ProcessCluster(Path(folder), metadata_url=url) as cluster:
                return in_loop(_measure(cluster, QUICK_TOPICS if quick else TOPICS))
        finally:
            zookeeper.kill()


async def _measure(cluster: ProcessCluster, count: int) -> Figures:
    owner, successor = cluster.broker_names
    stop([cluster.children[successor]])
    few = asyncio.Semaphore(AT_ONCE)
    async with Client(cluster.service_url) as client:

        async def activate(number: int) -> Producer:
            async with few:
                producer = await client.create_producer(f"topic-{number:04}")
                await producer.send(b"first")
                return producer

        producers = await asyncio.gather(*map(activate, range(count)))
        await asyncio.sleep(CHECKPOINTS_S)
        await asyncio.to_thread(cluster.restart, successor)
        killed_s = time.monotonic()
        cluster.kill(owner)
        tickets = [one.send(b"again") for one in producers]
        outcomes = await asyncio.gather(*tickets, return_exceptions=True)
        return {
            "back_s": round(time.monotonic() - killed_s, 1),
            "errors": sum(isinstance(one, BaseException) for one in outcomes),
        }
