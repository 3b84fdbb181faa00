"""Brokers take a backup while applications publish and consume. `restoring` restores it."""

import asyncio
import copy

from tests.lifecycle.model import Model
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.mqtt import check_displays
from tests.lifecycle.steps.registry import open_topics, step
from tests.lifecycle.steps.restoring import restorable, restore
from tests.lifecycle.verdict import MANUAL, require, require_eventually
from tests.lifecycle.world import Backup, World

ROUNDS = 4


@step(4, restorable)
async def back_up_running(world: World, site: Site) -> None:
    await check_displays(world)  # the backup must not owe what a display has acknowledged
    await world.until_connected(world.workers)
    model, topology = copy.deepcopy((world.model, world.topologies.get(site)))
    fleet, account = copy.deepcopy((world.fleets.get(site), world.accounts.get(site)))
    full, keep = world.chance(0.2), world.random.choice((0, 1, 2))
    earlier = (await site.admin.backups.list()).backups
    world.note(f"{'incremental' if earlier and not full else 'full'}, keeps {keep or 'all'}")
    backup_id, _ = await asyncio.gather(_back_up(site, full, keep), _keep_working(world))
    listed = [one.backup_id for one in (await site.admin.backups.list()).backups]
    expected = [*(one.backup_id for one in earlier), backup_id][-keep:]
    require(listed == expected, MANUAL, f"{site} lists the backups {listed}, not {expected}")
    _allow_for(model, world.model)
    data = site.data.only_objects(with_offloaded=world.chance(0.5))
    world.backups[site] = Backup(data, model, world.active, topology, fleet, account, backup_id)


async def _back_up(site: Site, full: bool, keep: int) -> str:
    started = await site.admin.backups.start(full=full, keep=keep)

    async def has_ended() -> bool:
        return (await site.admin.backups.status()).latest.has_ended

    await require_eventually(has_ended, f"the backup of {site} ends")
    result = (await site.admin.backups.status()).latest
    require((result.state, result.error) == ("complete", ""), MANUAL, f"the backup is {result}")
    return started.backup_id


async def _keep_working(world: World) -> None:
    for _ in range(ROUNDS):
        for topic in open_topics(world):
            await world.publish(topic, 1)
        for worker in world.workers:
            await world.process(worker)


def _allow_for(before: Model, after: Model) -> None:
    """Expect neither the presence nor the absence of what happened during the backup."""
    for name, topic in before.topics.items():
        topic.sent |= after.topics[name].sent
        for subscription in topic.subscriptions.values():
            subscription.owed &= after.topics[name].subscriptions[subscription.name].owed


async def move_to_new_cluster(world: World) -> None:
    """Back the active site up and restore it, unless the seed has restored such a backup."""
    if world.active in restorable(world) and not world.has_new_cluster:
        await back_up_running(world, world.active)
        await restore(world, world.active)
