"""A benchmark in which the owner of 1,000 active topics is killed, and one broker takes them."""

from __future__ import annotations

import asyncio
import itertools
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from bench.magnetar_rows import in_loop
from bench.many_topics import AS_SHIPPED
from bench.peers.servers.magnetar import unpack_last_release
from bench.percentiles import Figures
from magnetar import Client, Producer
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.zookeeper_server import ZooKeeperServer

TOPICS: Final = 1_000
QUICK_TOPICS: Final = 100
AT_ONCE: Final = 16
CHECKPOINTS_S: Final = 12
"""After this time, each topic has a checkpoint, and so two open ledgers to recover."""

_release_goes_first = itertools.cycle((True, False))


def takeover(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure how long one client with default timeouts needs to publish to every topic again.

    A run measures this tree's servers and the last release's, in alternating order and with this
    tree's SDK. With brokers that lack LookupTopics, it makes one call per lookup, as the SDK of
    release 0.4.0 does. `speedup` is the ratio of the two times.
    """
    count, parent = QUICK_TOPICS if quick else TOPICS, outer.directory.parent
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        release = unpack_last_release(Path(folder))
        if next(_release_goes_first):
            theirs, ours = _run(parent, release, count), _run(parent, {}, count)
        else:
            ours, theirs = _run(parent, {}, count), _run(parent, release, count)
    return {
        **ours,
        **{f"release_{name}": value for name, value in theirs.items()},
        "speedup": round(theirs["back_s"] / ours["back_s"], 2),
    }


def _run(parent: Path, environment: Mapping[str, str], count: int) -> Figures:
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        zookeeper = ZooKeeperServer(Path(folder, "zookeeper"), java_options=AS_SHIPPED)
        zookeeper.start()
        try:
            url = f"zk://{zookeeper.address}/takeover"
            with ProcessCluster(Path(folder), metadata_url=url, environment=environment) as cluster:
                figures = in_loop(_measure(cluster, count))
                cluster.kill(cluster.broker_names[-1])  # a clean stop would unload every topic
                return figures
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
            "back_s": round(time.monotonic() - killed_s, 2),
            "errors": sum(isinstance(one, BaseException) for one in outcomes),
        }
