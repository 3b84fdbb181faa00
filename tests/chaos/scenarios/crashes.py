"""Processes that die or stand still."""

import asyncio

from tests.chaos.faults.signals import killed, paused
from tests.chaos.probes import is_ready
from tests.chaos.site import Site
from tests.chaos.waiting import require
from tests.chaos.workload.history import Kind
from tests.chaos.workload.pinned import pinned


async def kill_owner(site: Site) -> None:
    """The owner of a topic is killed."""
    async with killed(site, await site.owner()):
        await site.workload.progress()


async def pause_owner(site: Site) -> None:
    """The owner is paused beyond its session, and wakes up with a message to publish."""
    owner = await site.owner()
    async with pinned(owner, site.cluster.token, site.workload.history) as producer:
        await producer.open_at_owner()
        async with paused(site, owner):
            late = asyncio.create_task(producer.publish())
            await site.until_expired(owner)
            await site.workload.progress(Kind.CONFIRMED)
        require(not await late, f"{owner.name} confirmed a message after it lost the topic")


async def kill_bookies(site: Site) -> None:
    """A bookie is killed, and a second one after the ensemble change."""
    async with killed(site, await site.busy_bookie()):
        await site.workload.progress()
        async with killed(site, await site.busy_bookie()):
            await site.workload.progress(Kind.CONFIRMED, ["ordered"])


async def kill_everything(site: Site) -> None:
    """All processes are killed at once, and start in random order."""
    async with killed(site, *site.cluster.nodes):
        pass


async def starve_bookie(site: Site) -> None:
    """A bookie runs a tenth of the time, and then stands still beyond its session."""
    bookie = await site.busy_bookie()
    with site.fault("10 % CPU", bookie) as fault:
        for _ in range(8):
            await bookie.pause()
            probe = asyncio.create_task(is_ready(bookie))
            await asyncio.sleep(0.45)
            if not probe.done():
                fault.proof = "health checks waited for its turns"
            probe.cancel()
            await bookie.resume()
            await asyncio.sleep(0.05)
    async with paused(site, bookie):
        await site.until_expired(bookie)
        await site.workload.progress()
