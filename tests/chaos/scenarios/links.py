"""Partitions and bad links."""

import asyncio

from tests.chaos.cluster import SESSION_TIMEOUT_S
from tests.chaos.faults.firewall import cut
from tests.chaos.faults.proxy import HalfOpen, Jitter, proxied
from tests.chaos.faults.signals import paused
from tests.chaos.site import Site
from tests.chaos.workload.history import Kind

BEYOND_ADD_TIMEOUT_S = 11.0


async def isolate_owner(site: Site) -> None:
    """The owner is cut off from ZooKeeper; then the owner is cut off from the bookies."""
    owner = await site.owner()
    async with cut(site, owner, site.zookeepers):
        await site.until_expired(owner)
        await site.workload.progress()
    async with cut(site, await site.owner(), site.bookies):
        await asyncio.sleep(SESSION_TIMEOUT_S)


async def one_way_partition(site: Site) -> None:
    """The owner reaches all bookies, but hears only one."""
    async with cut(site, await site.owner(), site.shuffled(site.bookies)[1:], one_way=True):
        await asyncio.sleep(BEYOND_ADD_TIMEOUT_S)


async def isolate_bookie(site: Site) -> None:
    """A bookie loses its session, while brokers still reach it."""
    bookie = await site.busy_bookie()
    async with cut(site, bookie, site.zookeepers):
        await site.until_expired(bookie)
        await site.workload.progress()


async def flapping(site: Site) -> None:
    """Partitions come and go every 0.5 to 3 seconds."""
    owner, bookie = await site.owner(), await site.busy_bookie()
    sides = [
        (owner, site.bookies),
        (owner, [*site.zookeepers, bookie]),
        (bookie, site.zookeepers + site.brokers),
    ]
    for node, others in site.random.sample(2 * sides, 5):
        async with cut(site, node, others, one_way=site.random.random() < 0.5):
            await asyncio.sleep(site.random.uniform(1, 3))
        await asyncio.sleep(site.random.uniform(0.5, 1))


async def bad_links(site: Site) -> None:
    """The owner's links are slow, then half open, then lose a fifth of their packets."""
    servers = site.bookies + site.zookeepers
    async with proxied(site, await site.owner(), servers, Jitter(site.random.random(), 0.1)):
        await site.workload.progress()
    async with proxied(site, await site.owner(), site.shuffled(site.bookies)[:2], HalfOpen()):
        await asyncio.sleep(SESSION_TIMEOUT_S)
    async with cut(site, await site.owner(), servers, percent=20):
        await asyncio.sleep(SESSION_TIMEOUT_S)


async def isolate_paused_owner(site: Site) -> None:
    """The owner is paused and replaced, and wakes up without a link to ZooKeeper."""
    owner = await site.owner()
    async with cut(site, owner, site.zookeepers):
        async with paused(site, owner):
            await site.until_expired(owner)
            await site.workload.progress(Kind.CONFIRMED)
        await asyncio.sleep(SESSION_TIMEOUT_S)
        await site.workload.progress()
