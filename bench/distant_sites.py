"""Replication of 200 topics over a link of 20 Mbit/s with a round trip of 200 ms."""

import asyncio
import os
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.magnetar_rows import in_loop
from bench.percentiles import Figures
from magnetar import Client, MessageId
from magnetar.concurrency.together import for_each
from server.local.commands import magnetar, tree_environment
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from server.local.processes import ProcessFailed
from tests.support.long_link import MBIT, LongLink

TOPICS: Final = 200
RATE_BYTES: Final = 20 * MBIT
ROUND_TRIP_S: Final = 0.2
MESSAGE_BYTES: Final = 1_000
CATCH_UP_S: Final = 40
"""The backlog is what the link carries in this time."""
IDLE_S: Final = 20
NAMESPACE: Final = "public/far"
QUIET: Final = f"{NAMESPACE}/quiet"
AT_ONCE: Final = 16
POLL_S: Final = 0.02
LIMIT_S: Final = 180


@dataclass(frozen=True, slots=True)
class _Sites:
    link: LongLink
    east: Client
    west: Client
    urls: Mapping[str, str]
    topics: list[str]

    async def until_replicated(self) -> None:
        for site in (self.east, self.west):
            for topic in (*self.topics, QUIET):
                await _until(_is_replicated, site, topic)


def distant_sites(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure an idle link, two planned failovers and a catch-up.

    Each site has one broker and three bookies. Delays are given in round trips.
    """
    with tempfile.TemporaryDirectory(dir=outer.directory.parent) as name:
        return in_loop(_measure(Path(name), shrink=4 if quick else 1))


async def _measure(folder: Path, shrink: int) -> Figures:
    async with _sites(folder, TOPICS // shrink) as sites:
        return {
            "idle_bytes_per_s": await _idle_bytes_per_s(sites, IDLE_S / shrink),
            "failover_at_target_trips": await _fail_over(sites, "west", run_at="west"),
            "failover_at_source_trips": await _fail_over(sites, "east", run_at="west"),
            **await _catch_up(sites, CATCH_UP_S * RATE_BYTES // shrink),
        }


@asynccontextmanager
async def _sites(folder: Path, count: int) -> AsyncIterator[_Sites]:
    """Set up replicated topics with policies of their own, and only then make the link long."""
    async with AsyncExitStack() as stack:
        link = LongLink()
        clients = {}
        urls = {}
        peer_urls = {}
        for name in ("east", "west"):
            cluster = ProcessCluster(folder / name, brokers=1)
            await asyncio.to_thread(cluster.start)
            stack.callback(cluster.stop)
            stack.callback(cluster.kill, "broker-1")  # a clean stop would unload every topic
            relayed = link.port_to(cluster.ports["broker-1"], is_far=name == "west")
            peer_urls[name] = f"magnetar://{LOOPBACK}:{await stack.enter_async_context(relayed)}"
            urls[name] = cluster.service_url
            clients[name] = await stack.enter_async_context(Client(cluster.service_url))
        for name, peer in (("east", "west"), ("west", "east")):
            await clients[name].admin.clusters.rename(name)
            await clients[name].admin.clusters.create(peer, peer_urls[peer])
        topics = [f"{NAMESPACE}/topic-{number:03}" for number in range(count)]
        sites = _Sites(link, clients["east"], clients["west"], urls, topics)
        await _create_topics(sites)
        await sites.until_replicated()
        link.change(round_trip_s=ROUND_TRIP_S, rate_bytes=RATE_BYTES)
        yield sites


async def _create_topics(sites: _Sites) -> None:
    admin = sites.east.admin
    await admin.namespaces.create(
        NAMESPACE, {"replication_clusters": "east,west", "active_cluster": "east"}
    )

    async def create(topic: str) -> None:
        await admin.topics.create(topic)
        await admin.policies.set({"retention_minutes": 120}, topic=topic)
        async with await sites.east.create_producer(topic) as producer:
            await producer.send(b"first")

    await for_each(create, (*sites.topics, QUIET), AT_ONCE)


async def _is_replicated(site: Client, topic: str) -> bool:
    links = (await site.admin.topics.stats(topic)).replication
    return bool(links) and links[0].connected and not links[0].backlog_messages


async def _until(holds: Callable[..., Awaitable[bool]], *arguments: object) -> None:
    for _ in range(round(LIMIT_S / POLL_S)):
        if await holds(*arguments):
            return
        await asyncio.sleep(POLL_S)
    raise ProcessFailed(f"{holds.__name__} was still false after {LIMIT_S} s")


def _trips_since(began_s: float) -> float:
    return round((time.monotonic() - began_s) / ROUND_TRIP_S, 1)


async def _idle_bytes_per_s(sites: _Sites, seconds: float) -> float:
    await asyncio.sleep(seconds / 2)
    before_bytes = sites.link.carried_bytes
    await asyncio.sleep(seconds)
    return round((sites.link.carried_bytes - before_bytes) / seconds)


async def _fail_over(sites: _Sites, target: str, *, run_at: str) -> float:
    """Return the time of the command, including the start of its process."""
    began_s = time.monotonic()
    command = await asyncio.create_subprocess_exec(
        *magnetar("admin", "clusters", "failover", NAMESPACE),
        *("--to", target, "--url", sites.urls[run_at]),
        env={**os.environ, **tree_environment()},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await command.communicate()
    if command.returncode:
        raise ProcessFailed(f"the failover to {target} failed: {output.decode()}")
    return _trips_since(began_s)


async def _catch_up(sites: _Sites, backlog_bytes: int) -> Figures:
    """Heal a link with a backlog, and probe a quiet topic and the grants while it is full.

    The catch-up lasts from the first byte after the outage until the peer has stored everything.
    """
    count = backlog_bytes // len(sites.topics) // MESSAGE_BYTES
    roles = [f"role-{number}" for number in range(CATCH_UP_S)]
    for role in roles:
        await sites.east.admin.permissions.grant(role, ["produce"], namespace=NAMESPACE)
    await _until(_is_granted, sites.west, roles[-1])

    async def publish(topic: str) -> None:
        async with await sites.east.create_producer(topic) as producer:
            await asyncio.gather(*(producer.send(os.urandom(MESSAGE_BYTES)) for _ in range(count)))

    async def has_carried(total_bytes: int) -> bool:
        return sites.link.outward.carried_bytes > total_bytes

    sites.link.cut()
    await for_each(publish, sites.topics, AT_ONCE)
    before_bytes = sites.link.outward.carried_bytes
    sites.link.heal()
    await _until(has_carried, before_bytes)
    began_s = time.monotonic()
    await _until(has_carried, before_bytes + backlog_bytes // 10)
    quiet_trips = []
    grant_trips = []
    producer = await sites.east.create_producer(QUIET)
    reader = await sites.west.create_reader(QUIET, MessageId.latest)
    while roles and not await has_carried(before_bytes + backlog_bytes * 9 // 10):
        sent_s = time.monotonic()
        await producer.send(b"alarm")
        await reader.read_next(LIMIT_S * 1000)
        quiet_trips.append(_trips_since(sent_s))
        grant_trips.append(await _revoke(sites, roles.pop()))
        await asyncio.sleep(0.5)
    await _until(has_carried, before_bytes + backlog_bytes)
    for topic in sites.topics:
        await _until(_is_replicated, sites.east, topic)
    stored_bytes = count * MESSAGE_BYTES * len(sites.topics)
    return {
        "stored_share": round(stored_bytes / (time.monotonic() - began_s) / RATE_BYTES, 3),
        "carried_ratio": round((sites.link.outward.carried_bytes - before_bytes) / stored_bytes, 3),
        "quiet_trips": round(statistics.median(quiet_trips), 2),
        "quiet_max_trips": max(quiet_trips),
        "grant_trips": round(statistics.median(grant_trips), 2),
        "grant_max_trips": max(grant_trips),
    }


async def _is_granted(site: Client, role: str) -> bool:
    return any(one.role == role for one in await site.admin.permissions.list(namespace=NAMESPACE))


async def _revoke(sites: _Sites, role: str) -> float:
    async def is_revoked() -> bool:
        return not await _is_granted(sites.west, role)

    began_s = time.monotonic()
    await sites.east.admin.permissions.revoke(role, namespace=NAMESPACE)
    await _until(is_revoked)
    return _trips_since(began_s)
