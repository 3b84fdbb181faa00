"""ZooKeeper fails, or brokers have a stale view of it."""

import asyncio
from typing import Final

from tests.chaos.faults.proxy import FalseSession, LostReplies, proxied
from tests.chaos.faults.signals import killed, restart
from tests.chaos.probes import is_ready
from tests.chaos.scenarios.operations import unload_storm
from tests.chaos.site import Site
from tests.chaos.waiting import require, require_eventually
from tests.chaos.workload.history import Kind
from tests.chaos.workload.pinned import TOPIC, pinned

NO_QUORUM_S: Final = 30.0


async def lose_quorum(site: Site) -> None:
    """ZooKeeper's leader is killed, and then the next one: no quorum for 30 seconds."""
    async with killed(site, await site.zookeeper_leader()):
        successor = await site.zookeeper_leader()
        await site.workload.progress()
        async with killed(site, successor):
            await asyncio.sleep(NO_QUORUM_S / 2)
            seen = len(site.workload.history.events())
            await asyncio.sleep(NO_QUORUM_S / 2)
            kinds = {event.kind for event in site.workload.history.events()[seen:]}
            require(kinds >= {Kind.CONFIRMED, Kind.ACKNOWLEDGED}, "all traffic stopped (M8)")
            [last] = site.unharmed(site.zookeepers)
            require(not await is_ready(last), f"{last.name} serves without a quorum")


async def two_owners(site: Site) -> None:
    """The owner's session ends unnoticed, so two brokers believe that they own a topic."""
    owner = await site.owner()
    rival = next(node for node in site.brokers if node is not owner)
    # The rival loads replicated topics by itself, before the old owner could confirm anything.
    topic = f"local-{len(site.faults)}" if site.peers else TOPIC
    access = site.cluster.token, site.workload.history, topic
    async with pinned(owner, *access) as old, pinned(rival, *access) as new:
        await old.open_at_owner()
        async with proxied(site, owner, site.zookeepers, FalseSession()):
            await site.until_expired(owner)
            with site.fault("two owners", owner) as fault:
                if await old.publish():
                    fault.proof = "it still confirmed a message after its session had ended"
                await require_eventually(f"{rival.name} takes the topic", new.open)
                require(await new.publish(), f"{rival.name} does not publish as the new owner")
                late = asyncio.create_task(old.publish())
                await asyncio.wait([late], timeout=2)
        require(not await late, f"{owner.name} confirmed a message after its successor did")


async def lost_replies(site: Site) -> None:
    """ZooKeeper applies writes of the brokers, and the connection breaks before the reply."""
    losses = LostReplies(site.random.random(), share=0.3)
    async with proxied(site, await site.owner("trimmed"), site.zookeepers, losses):
        await unload_storm(site, rounds=1)
        await site.workload.progress(Kind.CONFIRMED)


async def restart_during_elections(site: Site) -> None:
    """Each broker restarts, and topics are unloaded, just as ZooKeeper loses its leader."""
    for broker in site.brokers:
        async with killed(site, await site.zookeeper_leader()):
            await restart(site, broker)
            await unload_storm(site, rounds=1)
    async with killed(site, *site.shuffled(site.zookeepers)[:2]):
        restarting = asyncio.create_task(restart(site, site.random.choice(site.brokers)))
        await asyncio.sleep(NO_QUORUM_S / 2)
    await restarting
