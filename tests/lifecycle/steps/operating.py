"""Topics are unloaded, brokers and sites restart, and backups are taken and restored."""

from __future__ import annotations

import copy
from contextlib import suppress

from magnetar.errors import ResourceExists
from tests.lifecycle.checks import check_all, check_standby
from tests.lifecycle.model import Topic
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.publishing import release_at, until_due
from tests.lifecycle.steps.registry import active_site, open_topics, sites, step, topics
from tests.lifecycle.steps.replication import until_settings_agree
from tests.lifecycle.world import Backup, World, full


@step(3, active_site)
async def inspect(world: World, _site: Site) -> None:
    """Run all checks. This is a separate step, because a check loads the topics."""
    await check_all(world)


@step(2.5, topics)
async def unload(world: World, topic: Topic) -> None:
    await world.admin.topics.unload(full(topic))


@step(2, sites)
async def restart_broker(world: World, site: Site) -> None:
    number, crash = world.random.choice(site.brokers), world.chance(0.5)
    world.note(f"b{number} {'crashes' if crash else 'stops'}")
    await site.stop_broker(number, crash=crash)
    await site.start_broker(number)


@step(1.5, lambda world: [world.active] if len(world.active.brokers) > 1 else [])
async def move_topics(world: World, site: Site) -> None:
    """Keep a broker away until the other one has loaded all topics."""
    number, crash = world.random.choice(site.brokers), world.chance(0.5)
    world.note(f"b{number} {'crashes' if crash else 'stops'}")
    await site.stop_broker(number, crash=crash)
    for topic in topics(world):
        await site.admin.topics.stats(full(topic))
    await site.start_broker(number)


@step(1, sites)
async def restart_site(world: World, site: Site) -> None:
    await site.stop(crash=world.chance(0.5))
    await site.start()


def _restorable(world: World) -> list[Site]:
    return world.sites if world.replicating or not world.standby else []


@step(2.5, lambda world: [site for site in _restorable(world) if site not in world.backups])
async def back_up(world: World, site: Site) -> None:
    await site.stop()
    model, topology = copy.deepcopy((world.model, world.topologies.get(site)))
    fleet = copy.deepcopy(world.fleets.get(site))
    world.backups[site] = Backup(site.data.copy(), model, world.active, topology, fleet)
    await site.start()


@step(4, lambda world: [site for site in _restorable(world) if site in world.backups])
async def restore(world: World, site: Site) -> None:
    """Restore a backup. A single site resets the model too, and a replicated one is refilled."""
    if site is world.active:  # message ids from before a restore mean nothing after it
        await world.leave(world.workers)
        await world.close_producers()
    if world.standby:
        for topic in topics(world):
            await until_due(world, topic)
    await check_all(world)
    if world.standby:
        await check_standby(world)
        await until_settings_agree(world)  # or the restore could lose a grant
    backup = world.backups.pop(site)
    begins_alone = world.standby and site is world.active is backup.active and world.chance(0.7)
    if begins_alone:
        world.note("takes messages before it reaches its peer")
        await world.standby.stop()
    await site.stop()
    site.data = backup.data
    world.topologies.pop(site, None)
    if backup.topology is not None:
        world.topologies[site] = backup.topology
    world.fleets.pop(site, None)
    if backup.fleet is not None:
        world.fleets[site] = backup.fleet
    await site.start()
    if begins_alone:
        for topic in open_topics(world):
            if topic.name in backup.model.topics:
                await world.publish(topic, 7)
        await world.close_producers()
        await world.standby.start()
    if world.standby:
        await _after_restore_beside_peer(world, site, backup)
    else:
        world.model = backup.model


async def _after_restore_beside_peer(world: World, site: Site, backup: Backup) -> None:
    model = world.model
    model.leave_dead_letters_behind()
    for key, letters in model.dead_letters.items():
        if key[0] == site.name:  # dead letters are not replicated
            letters &= backup.model.dead_letters.get(key, set())
    await until_settings_agree(world)
    for topic in topics(world):
        if topic.name in backup.model.topics:
            topic.inherited |= {*backup.model.topics[topic.name].subscriptions}
        else:
            with suppress(ResourceExists):
                await site.admin.topics.create(full(topic), topic.partitions)
        # Lost delayed messages, and their moves, come back only when they are due.
        for one in sorted(world.sites, key=lambda one: one is site):
            await release_at(world, topic, one)
    if site is world.active:
        model.forget_options()
        for topic in topics(world):
            topic.imported = []
        await check_all(world)
