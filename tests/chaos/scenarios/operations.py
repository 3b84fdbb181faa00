"""Administrative operations on a running cluster."""

import asyncio
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from magnetar.admin.admin import Admin
from magnetar.errors import MagnetarError
from server.local.commands import ROOT
from tests.chaos.cluster import Node, Role
from tests.chaos.faults.clock import WRONG_CLOCK, restart_with_own_clock, set_clock
from tests.chaos.faults.signals import killed, restart
from tests.chaos.probes import page, until_ready
from tests.chaos.scenarios.crashes import kill_bookies, kill_owner
from tests.chaos.scenarios.disks import power_loss
from tests.chaos.site import Site
from tests.chaos.waiting import require, require_eventually
from tests.chaos.workload.flood import Flood, flooding
from tests.chaos.workload.history import Kind
from tests.chaos.workload.replication import is_replicated
from tests.chaos.workload.topics import TOPICS

JUMP_S: Final = 600
PEAK_S: Final = 5.0


async def unload_storm(site: Site, rounds: int) -> None:
    with site.fault("unload") as fault:
        async with site.client() as client:
            unloads = 0
            for topic in rounds * list(TOPICS):
                with suppress(MagnetarError):
                    await client.admin.topics.unload(topic)
                    unloads += 1
                    fault.proof = f"{unloads} unloads confirmed"
                await asyncio.sleep(site.random.uniform(0, 0.2))


async def rolling_restart(site: Site) -> None:
    """The brokers restart in turn; then topics are unloaded again and again."""
    for node in site.shuffled(site.brokers):
        await restart(site, node)
    await unload_storm(site, rounds=3)


async def restarts_under_load(site: Site) -> None:
    """Every process restarts in turn at half the peak rate; then scenario 20 runs at 80 %."""
    async with site.client() as client, flooding(client) as flood:
        await require_eventually("the flood begins", lambda: flood.received)
        before = flood.received
        await asyncio.sleep(PEAK_S)
        peak = (flood.received - before) / PEAK_S
        with _loaded(site, flood, peak, 0.5):
            for node in site.shuffled(list(site.cluster.nodes)):
                await restart(site, node)
        with _loaded(site, flood, peak, 0.8):
            await rolling_restart(site)


@contextmanager
def _loaded(site: Site, flood: Flood, peak: float, share: float) -> Iterator[None]:
    flood.rate, before = share * peak, flood.sent
    with site.fault("heavy load") as fault:
        yield
    if rate := (flood.sent - before) / (fault.end_s - fault.start_s):
        fault.proof = f"{rate:,.0f} messages a second sent, {share:.0%} of {peak:,.0f} offered"


async def clock_jumps(site: Site) -> None:
    """The clock of the broker with the delayed messages jumps ten minutes, both ways."""
    for broker in site.brokers:
        await restart_with_own_clock(site, broker)
    await site.workload.progress()
    owner = await site.owner("delayed")
    with site.fault(WRONG_CLOCK, owner) as fault:
        for offset_s in (*site.random.sample([JUMP_S, -JUMP_S], 2), 0):
            await set_clock(owner, offset_s)
            await site.workload.progress()
        fault.proof = f"its HTTP responses were dated {JUMP_S} s ahead and behind"
        bring_forward = partial(_bring_forward, int(time.time()))
        await site.observe("late messages are moved", bring_forward)
        for peer in site.peers:  # messages that the fast clock fired here still wait there
            await site.observe("they have crossed", partial(is_replicated, topics=["delayed"]))
            await peer.observe("late copies are moved", bring_forward)


async def _bring_forward(now_s: int, admin: Admin) -> bool:
    """Reschedule the messages that a fast broker clock made due much later than intended."""
    found = await admin.schedule.list("delayed", from_ms=1000 * (now_s + JUMP_S // 2))
    late = [one for one in found.messages if one.publish_timestamp < 1000 * (now_s + 1)]
    for one in late:
        await admin.schedule.move("delayed", one.scheduled_id, 1000 * (now_s + 3))
    return not found.next_page


async def decommission(site: Site) -> None:
    """A new bookie joins and an old one is decommissioned, while a third is dead."""
    leaving = await site.busy_bookie()
    await until_ready(await site.cluster.add(Role.BOOKIE))
    command = "cluster", "decommission", leaving.name
    with site.fault("decommission", leaving) as fault:
        moving = asyncio.create_task(site.until_clean(*command))
        await site.until_metric(leaving, "read_only", bool)
        async with killed(site, await site.busy_bookie()):
            await moving
        await leaving.terminate()
        site.cluster.nodes.remove(leaving)
        await site.until_expired(leaving)
        if "is removed" in await site.until_clean(*command):
            fault.proof = "the cluster counted its copies and forgot the bookie"
        await leaving.wipe()


async def rolling_upgrade(site: Site) -> None:
    """The previous release is upgraded a process at a time, under old and new clients."""
    await site.workload.progress()
    for node in site.shuffled(site.brokers + site.bookies):
        with site.fault("upgrade", node) as fault:
            before = await _version(node)
            node.tree = ROOT
            await restart(site, node)
            if (after := await _version(node)) != before:
                fault.proof = f"its version went from {before} to {after}"
        await site.workload.progress()
        if len({broker.tree for broker in site.brokers}) > 1 and node.role is Role.BROKER:
            for _ in site.brokers:  # each release recovers what the other wrote
                async with killed(site, await site.owner()):
                    await site.workload.progress()
    site.cluster.tree = ROOT
    sdks = {event.text for event in site.workload.history.events() if event.kind is Kind.STARTED}
    require(len(sdks) == 2, f"the clients were to run two releases, not {sdks}")


async def mixed_releases(site: Site) -> None:
    """Half of the bookies and brokers run the previous release, and servers die or lose power."""
    for node in (*site.brokers[::2], *site.bookies[::2]):
        if node.tree != ROOT:
            node.tree = ROOT
            await restart(site, node)
            await site.workload.progress()
    for nodes in (site.brokers, site.bookies):
        versions = {await _version(node) for node in nodes}
        require(len(versions) == 2, f"the servers were to run two releases, not {versions}")
    await site.random.choice((kill_owner, kill_owner, kill_bookies, power_loss))(site)


async def _version(node: Node) -> str:
    text = await require_eventually(f"{node.name} shows its version", partial(page, node, "/"))
    return str(re.findall(r", version ([\w.]+)", text)[0])
