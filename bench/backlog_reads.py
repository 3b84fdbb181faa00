"""The bytes that bookies read for a striped backlog, and the delay that one slow bookie causes.

    python -m bench.backlog_reads --rounds 3

Each round has a new broker, which knows no slow bookie, and the timed drains alternate in order.
The backlogs named `old` have the stripes of release 0.4, with one entry each.
"""

import argparse
import asyncio
import json
import os
import re
import statistics
import tempfile
import time
from pathlib import Path
from random import Random
from typing import Final

import aiohttp
import uvloop

from bench.percentiles import Figures
from magnetar import Client, InitialPosition
from server.local.commands import tree_environment
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster

HERE: Final = Path(__file__).parent
SIZES: Final = {
    "small": [1_000] * 20_000,
    "large": [500_000] * 60,
    "mixed": Random(1).choices((1_000, 20_000, 500_000), weights=(50, 10, 1), k=2_000),
    "timed": [100_000] * 1_000,
}
"""The sizes of each backlog's messages. Each message is one entry."""
STRIPED: Final = ("small", "large", "mixed")
ENSEMBLE_SIZE: Final = 4
SENDS_AT_ONCE: Final = 25
SLOW_READ_S: Final = 0.1
TIMEOUT_MS: Final = 120_000


async def _fill(cluster: ProcessCluster, prefix: str, *kinds: str) -> None:
    async with Client(cluster.service_url) as client:
        for kind in kinds:
            topic = prefix + kind
            await (await client.subscribe(topic, "keeps")).close()
            async with await client.create_producer(topic, batching_enabled=False) as producer:
                for start in range(0, len(SIZES[kind]), SENDS_AT_ONCE):
                    sizes = SIZES[kind][start : start + SENDS_AT_ONCE]
                    await asyncio.gather(*(producer.send(os.urandom(size)) for size in sizes))
            await client.admin.topics.unload(topic)


async def _read_bytes(cluster: ProcessCluster) -> float:
    total = 0.0
    async with aiohttp.ClientSession(raise_for_status=True) as http:
        for bookie in cluster.bookie_names:
            async with http.get(f"http://{LOOPBACK}:{cluster.admin_ports[bookie]}/metrics") as page:
                text = await page.text()
            (value,) = re.findall(r"^magnetar_bookie_read_bytes_total\S* (\S+)$", text, re.M)
            total += float(value)
    return total


async def _drain_s(client: Client, topic: str, messages: int) -> float:
    await client.admin.topics.stats(topic)  # its load is not timed
    began_s = time.monotonic()
    consumer = await client.subscribe(topic, "drains", initial_position=InitialPosition.Earliest)
    for _ in range(messages):
        await consumer.receive(TIMEOUT_MS)
    took_s = time.monotonic() - began_s
    await consumer.unsubscribe()
    return round(took_s, 3)


async def _amplifications(cluster: ProcessCluster, client: Client) -> Figures:
    figures: Figures = {}
    for kind in STRIPED:
        for topic in (f"plain_{kind}", f"striped_{kind}", f"old_{kind}"):
            stored_bytes = (await client.admin.topics.stats(topic)).storage_bytes
            before = await _read_bytes(cluster)
            figures[f"{topic}_s"] = await _drain_s(client, topic, len(SIZES[kind]))
            read_bytes = await _read_bytes(cluster) - before
            figures[f"{topic}_read_per_byte"] = round(read_bytes / stored_bytes, 3)
    figures["read_per_byte"] = max(
        figures[f"{form}_{kind}_read_per_byte"] for form in ("striped", "old") for kind in STRIPED
    )
    return figures


async def _round(cluster: ProcessCluster, number: int) -> Figures:
    async with Client(cluster.service_url) as client:
        figures = await _amplifications(cluster, client)
        # Each topic has its own slow bookie, so that the broker must discover both.
        for form, bookie in zip(("plain", "striped"), cluster.bookie_names, strict=False):
            delay_file = cluster.directory / f"{bookie}.read-delay"
            for state in ("slow", "healthy") if number % 2 else ("healthy", "slow"):
                if state == "slow":
                    delay_file.write_text(str(SLOW_READ_S))
                took_s = await _drain_s(client, f"{form}_timed", len(SIZES["timed"]))
                figures[f"{form}_{state}_s"] = took_s
                delay_file.unlink(missing_ok=True)
            ratio = figures[f"{form}_slow_s"] / figures[f"{form}_healthy_s"]
            figures[f"{form}_slow_bookie_ratio"] = round(ratio, 2)
    return figures


def _measure(cluster: ProcessCluster, rounds: int) -> list[Figures]:
    (broker,) = cluster.broker_names
    uvloop.run(_fill(cluster, "plain_", *SIZES))  # three bookies are too few for striping
    cluster.add_bookies(ENSEMBLE_SIZE - len(cluster.bookie_names))
    uvloop.run(_fill(cluster, "striped_", *SIZES))
    cluster.restart(broker, "--set", "internal.ledger.max_stripe_entries=1")
    uvloop.run(_fill(cluster, "old_", *STRIPED))
    measured = []
    for number in range(rounds):
        cluster.restart(broker)
        measured.append(uvloop.run(_round(cluster, number)))
    return measured


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--output", type=Path, default=HERE / "results" / "backlog-reads.json")
    options = parser.parse_args()
    paths = [str(HERE / "overload" / "slow_disk"), tree_environment()["PYTHONPATH"]]
    with (
        tempfile.TemporaryDirectory() as folder,
        ProcessCluster(
            Path(folder),
            brokers=1,
            policies={"ensemble_size": str(ENSEMBLE_SIZE)},
            environment={"PYTHONPATH": os.pathsep.join(paths)},
            bookie_options=("--set", "cache_bytes=0", "--set", "repair.check_interval_s=3600"),
            broker_options=("--set", "tail_cache_bytes=1MiB"),
        ) as cluster,
    ):
        rounds = _measure(cluster, options.rounds)
    medians = {name: statistics.median(figures[name] for figures in rounds) for name in rounds[0]}
    options.output.write_text(json.dumps({"medians": medians, "rounds": rounds}, indent=1) + "\n")
    print(json.dumps(medians, indent=1))


if __name__ == "__main__":
    main()
