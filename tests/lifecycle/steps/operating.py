"""Topics are unloaded and striped, and brokers and sites restart."""

from tests.lifecycle.checks import check_all
from tests.lifecycle.model import Topic
from tests.lifecycle.reading import check_readable
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.registry import active_site, sites, step, topics
from tests.lifecycle.world import World, full


@step(3, active_site)
async def inspect(world: World, _site: Site) -> None:
    """Run all checks. This is a separate step, because a check loads the topics."""
    await check_all(world)
    await check_readable(world)


@step(2.5, topics)
async def unload(world: World, topic: Topic) -> None:
    await world.admin.topics.unload(full(topic))


@step(1.5, topics)
async def change_striping(world: World, topic: Topic) -> None:
    """Change the ensemble of the topic's next ledgers, and add the bookies that it needs."""
    ensemble_size = world.random.choice((1, 2, 3, 3))
    world.note(f"over {ensemble_size}")
    await world.active.grow_to(ensemble_size)
    await world.admin.policies.set({"ensemble_size": ensemble_size}, topic=full(topic))
    if world.chance(0.7):
        await unload(world, topic)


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
