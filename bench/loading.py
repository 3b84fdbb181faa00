"""What it costs to load topics.

python -m bench.loading takeover      the CPU time of a broker that takes 1,000 used topics over
python -m bench.loading round-trips   the sequential round trips to a distant ZooKeeper
"""

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import uvloop

from bench.large_cluster.servers import Servers, cpu_s_of, running
from bench.large_cluster.traffic import traffic_on
from bench.many_topics import AS_SHIPPED
from bench.percentiles import Figures
from bench.report import machine
from magnetar import Client
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.support.long_link import LongLink
from tests.zookeeper_server import ZooKeeperServer

TAKEOVER_ROUNDS: Final = 3
TOPICS: Final = [f"persistent://public/default/orders-{number}" for number in range(1_000)]
USES: Final = 10
CHECKPOINTS_S: Final = 12
ROUND_TRIP_S: Final = 0.2
LEDGER_ENTRIES: Final = 400
SEND_INTERVAL_S: Final = 0.01
REPEATS: Final = 3
RESULTS: Final = Path(__file__).parent / "results"


def _takeover(folder: Path) -> Figures:
    with running(folder, bookies=3, brokers=2, environment={}) as servers:
        return uvloop.run(_take_over(servers))


async def _take_over(servers: Servers) -> Figures:
    """Count until each topic has stored a message, and its consumer has acknowledged that."""
    cluster = servers.cluster
    owner, successor = cluster.broker_names
    stop([cluster.children[successor]])
    async with traffic_on(cluster.service_url, TOPICS, clients=10, subscriptions=1) as traffic:
        for _ in range(USES):
            await traffic.round()
        await asyncio.to_thread(cluster.start_again, successor)
        await asyncio.sleep(CHECKPOINTS_S)
        await traffic.round()
        pid = cluster.children[successor].pid
        before_s = cpu_s_of(pid)
        cluster.kill(owner)
        pause_s = await traffic.round()
        return {"broker_cpu_s": round(cpu_s_of(pid) - before_s, 2), "pause_s": pause_s}


def _round_trips(folder: Path) -> Figures:
    zookeeper = ZooKeeperServer(folder / "zookeeper", java_options=AS_SHIPPED)
    zookeeper.start()
    try:
        return uvloop.run(_with_distant(zookeeper, folder))
    finally:
        zookeeper.kill()


async def _with_distant(zookeeper: ZooKeeperServer, folder: Path) -> Figures:
    link = LongLink()
    async with link.port_to(zookeeper.port) as port:
        url = f"zk://{LOOPBACK}:{port}/loading"
        cluster = ProcessCluster(folder, metadata_url=url)
        try:
            await asyncio.to_thread(cluster.start)
            await asyncio.to_thread(stop, [cluster.children[cluster.broker_names[1]]])
            async with Client(cluster.service_url) as client:
                return await _count_round_trips(cluster, client, link)
        finally:
            for child in cluster.children.values():
                child.kill()


async def _trips(action: Awaitable[object]) -> float:
    began_s = time.monotonic()
    await action
    return round((time.monotonic() - began_s) / ROUND_TRIP_S, 1)


async def _count_round_trips(cluster: ProcessCluster, client: Client, link: LongLink) -> Figures:
    """The takeover is the first load of its broker, which has cached nothing."""

    async def first_send(topic: str) -> None:
        async with await client.create_producer(topic) as producer:
            await producer.send(b"first")

    owner, successor = cluster.broker_names
    await client.admin.namespaces.create("public/busy", {"max_ledger_entries": LEDGER_ENTRIES})
    busy = await client.create_producer("public/busy/orders")
    producer = await client.create_producer("orders")
    consumer = await client.subscribe("orders", "billing")
    await producer.send(b"before")
    await consumer.acknowledge(await consumer.receive())
    await busy.send(b"first")
    link.change(round_trip_s=ROUND_TRIP_S, rate_bytes=None)
    first_sends = [await _trips(first_send(f"new-{number}")) for number in range(REPEATS)]
    sends = []
    for _ in range(REPEATS * LEDGER_ENTRIES + 1):
        sends.append(await _trips(busy.send(b"order")))
        await asyncio.sleep(SEND_INTERVAL_S)
    await busy.close()
    await asyncio.to_thread(cluster.start_again, successor)
    cluster.kill(owner)
    return {
        "takeover": await _trips(producer.send(b"after")),
        "first_send": statistics.median(first_sends),
        "rollover": statistics.median(sorted(sends)[-REPEATS:]),
    }


def _round(measure: Callable[[Path], Figures]) -> Figures:
    with tempfile.TemporaryDirectory() as name:
        return measure(Path(name))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("part", choices=["takeover", "round-trips"])
    about, part = machine(), parser.parse_args().part
    if part == "takeover":
        rounds = [_round(_takeover) for _ in range(TAKEOVER_ROUNDS)]
    else:
        rounds = [_round(_round_trips)]
    medians = {name: statistics.median(figures[name] for figures in rounds) for name in rounds[0]}
    found = {"machine": about, "medians": medians, "rounds": rounds}
    (RESULTS / f"{part}.json").write_text(json.dumps(found, indent=1) + "\n")
    print(medians)


if __name__ == "__main__":
    main()
