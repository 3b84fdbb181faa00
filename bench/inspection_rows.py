"""Benchmarks of a search in a long topic, and of the console with many topics."""

from __future__ import annotations

import asyncio
import random
import re
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any, Final

from aiohttp import ClientSession

from bench.children import collect_figures
from bench.magnetar_rows import in_loop, new_topic, start_load
from bench.percentiles import Figures
from magnetar import Client, InitialPosition, MessageId
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.zookeeper_server import running_zookeeper

MESSAGES: Final = 10_000_000
TOPICS: Final = 10_000
QUICK_SHARE: Final = 20
TOGETHER: Final = 2_000
KEYS: Final = 1_000_000
LOOKUPS: Final = 200
ROUNDS: Final = 3
PACED_SECONDS: Final = 8
AT_ONCE: Final = 64
SETTLE_S: Final = 300
NO_SCAN: Final = ("--set", "topic_scan_interval_s=86400")
"""The periodic scan loads topics to apply retention. Without it, only a page could load one."""
PAGES: Final = (
    "", "topics", "topics?topics-sort=-backlog", "topics?topics-filter=topic-09",
    "namespace?namespace=public/default", "servers", "dead-letter-topics", "delayed-topics",
    "replication",
)  # fmt: skip


def search(cluster: ProcessCluster, quick: bool) -> Figures:
    """Interleave a reader, two scans, and a paced producer alone and beside a scan."""
    url, topic, count = cluster.service_url, new_topic(), MESSAGES // (QUICK_SHARE if quick else 1)
    ids = in_loop(_fill(url, topic, count))
    owner = in_loop(cluster.owner_of(topic))
    while in_loop(cluster.owner_of(beside := new_topic())) != owner:
        pass
    key, text = f"key-{count // 2 % KEYS}", f"order {count // 2:09} "

    def p99_ms() -> float:
        options = "--rate", "1000", "--seconds", str(PACED_SECONDS)
        producer = start_load(cluster, "paced", "paced", url, beside, *options)
        return collect_figures(producer, None, 0)["p99_ms"]

    async def p99_beside_scans_ms() -> float:
        producing = asyncio.ensure_future(asyncio.to_thread(p99_ms))
        async with Client(url) as client:
            while not producing.done():
                async for _ in client.admin.messages.search(topic, key=key):
                    if producing.done():
                        break
        return await producing

    measures: dict[str, Callable[[], Coroutine[Any, Any, float]]] = {
        "reader_s": lambda: _read_s(url, topic, count),
        "key_scan_s": lambda: _scan_s(url, topic, count, key=key),
        "text_scan_s": lambda: _scan_s(url, topic, count, contains=text),
        "p99_alone_ms": lambda: asyncio.to_thread(p99_ms),
        "p99_beside_ms": p99_beside_scans_ms,
    }
    runs = [{name: in_loop(one()) for name, one in measures.items()} for _ in range(ROUNDS)]
    found = {name: round(statistics.median(one[name] for one in runs), 2) for name in measures}
    lookups_ms = in_loop(_lookups_ms(url, topic, ids))
    return {
        "lookup_p50_ms": round(statistics.median(lookups_ms), 2),
        "lookup_max_ms": round(max(lookups_ms), 2),
        "scan_ratio": round(max(found["key_scan_s"], found["text_scan_s"]) / found["reader_s"], 3),
        "p99_ratio": round(found["p99_beside_ms"] / found["p99_alone_ms"], 3),
        **found,
    }


async def _fill(url: str, topic: str, count: int) -> list[MessageId]:
    """Publish messages of 100 B with keys, and return the ids of some."""
    ids = []
    async with Client(url) as client, await client.create_producer(topic) as producer:
        await client.admin.subscriptions.create(topic, "keep")
        for first in range(0, count, TOGETHER):
            tickets = [
                producer.send((b"order %09d " % one).ljust(100, b"."), None, f"key-{one % KEYS}")
                for one in range(first, first + TOGETHER)
            ]
            await producer.flush()
            ids.append(await random.choice(tickets))
    return [one for one in ids if isinstance(one, MessageId)]


async def _lookups_ms(url: str, topic: str, ids: Sequence[MessageId]) -> list[float]:
    found = []
    async with Client(url) as client:
        await client.admin.topics.get(topic)
        for one in random.sample(ids, LOOKUPS):
            began_s = time.perf_counter()
            await client.admin.messages.trace(topic, one)
            found.append((time.perf_counter() - began_s) * 1000)
    return found


async def _read_s(url: str, topic: str, count: int) -> float:
    async with Client(url) as client:
        reader = await client.create_reader(topic, InitialPosition.Earliest)
        began_s, left = time.perf_counter(), count
        while left > 0:
            left -= len(await reader.read_many(10_000, timeout_millis=60_000))
        return time.perf_counter() - began_s


async def _scan_s(
    url: str, topic: str, count: int, key: str | None = None, contains: str = ""
) -> float:
    async with Client(url) as client:
        began_s = time.perf_counter()
        pages = [
            one async for one in client.admin.messages.search(topic, key=key, contains=contains)
        ]
        elapsed_s = time.perf_counter() - began_s
    if pages[-1].scanned_messages != count or not any(one.messages for one in pages):
        raise ValueError(f"the search for {key or contains!r} ended with {pages[-1]}")
    return elapsed_s


def console(outer: ProcessCluster, quick: bool) -> Figures:
    """Load the console's lists on ZooKeeper, when every topic is unloaded and has a backlog."""
    with (
        tempfile.TemporaryDirectory(dir=outer.directory.parent) as folder,
        running_zookeeper(Path(folder, "zookeeper")) as zookeeper,
        ProcessCluster(
            Path(folder), metadata_url=f"zk://{zookeeper.address}/console", broker_options=NO_SCAN
        ) as cluster,
    ):
        return in_loop(_pages(cluster, TOPICS // (QUICK_SHARE if quick else 1)))


async def _pages(cluster: ProcessCluster, count: int) -> Figures:
    bases = [f"http://{LOOPBACK}:{cluster.admin_ports[one]}" for one in cluster.broker_names]
    async with Client(cluster.service_url, operation_timeout_seconds=SETTLE_S) as client:

        async def leave_backlog(name: str) -> None:
            async with await client.create_producer(name) as producer:
                await client.admin.subscriptions.create(name, "dead")
                await producer.send(b"waits")
            await client.admin.topics.unload(name)

        await _for_each(leave_backlog, [f"topic-{number:05}" for number in range(count)])

    async with ClientSession(raise_for_status=True) as http:

        async def get(url: str) -> str:
            async with http.get(url) as reply:
                return await reply.text()

        async def metric(name: str) -> float:
            text = "".join([await get(f"{base}/metrics") for base in bases])
            return sum(map(float, re.findall(rf"^magnetar_{name}(?:{{.*}})? (\S+)$", text, re.M)))

        async with asyncio.timeout(SETTLE_S):
            while await metric("topic_backlog_messages") != count:
                await asyncio.sleep(1)
        times_ms: dict[str, list[float]] = {page: [] for page in PAGES}
        size_bytes = 0
        for page in PAGES * 5:
            began_s = time.perf_counter()
            text = await get(f"{bases[0]}/console/{page}")
            times_ms[page].append((time.perf_counter() - began_s) * 1000)
            size_bytes = max(size_bytes, len(text.encode()))
        if f"{count:,}" not in await get(f"{bases[0]}/console/topics"):
            raise ValueError(f"the list of topics does not have {count:,} topics")
        return {
            "slowest_page_ms": round(max(map(max, times_ms.values()))),
            "overview_ms": round(statistics.median(times_ms[""])),
            "topics_ms": round(statistics.median(times_ms["topics"])),
            "largest_page_kb": round(size_bytes / 1000),
            "loaded_topics": await metric("broker_topics"),
            "backlog_messages": await metric("topic_backlog_messages"),
        }


async def _for_each(call: Callable[[str], Awaitable[None]], names: Sequence[str]) -> None:
    left = iter(names)

    async def work() -> None:
        for name in left:
            await call(name)

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))
