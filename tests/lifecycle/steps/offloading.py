"""Ledgers move to the object store by policy and on request, and the store has outages."""

import asyncio
from contextlib import suppress
from functools import partial

from magnetar.errors import MagnetarError
from tests.lifecycle.checks import check_all
from tests.lifecycle.log_model import Log
from tests.lifecycle.model import Topic
from tests.lifecycle.reading import check_log, check_readable, check_topic_at, read_all
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.registry import active_site, logs, open_topics, step, topics
from tests.lifecycle.verdict import GONE, LOST, listed, repeat_check, require, require_eventually
from tests.lifecycle.world import NAMESPACE, World, full, number_of

THRESHOLDS = ((0, -1), (0, -1), (0, -1), (10_000, -1), (-1, 90_000), (-1, -1))
"""Each has bytes and milliseconds."""
DELETION_LAGS_MS = (0, 0, 0, 150_000)


@step(1.5, lambda world: [NAMESPACE] if world.current_sites == world.sites else [])
async def change_offloading(world: World, namespace: str) -> None:
    size_bytes, age_ms = world.random.choice(THRESHOLDS)
    lag_ms = world.random.choice(DELETION_LAGS_MS)
    world.note(f"offloads beyond {size_bytes} bytes or {age_ms} ms, frees after {lag_ms} ms")
    policies = {
        "offload_threshold_bytes": size_bytes,
        "offload_threshold_ms": age_ms,
        "offload_deletion_lag_ms": lag_ms,
    }
    await world.admin.policies.set(policies, namespace=namespace)


@step(5, lambda world: [*topics(world), *logs(world)])
async def offload(world: World, topic: Topic | Log) -> None:
    await world.admin.topics.offload(full(topic))
    await _until_offloaded(world, topic)
    if world.chance(0.5):
        world.note("unloaded")  # so that no cache has the messages
        await world.admin.topics.unload(full(topic))
    if isinstance(topic, Log):
        await check_log(world, topic)
    else:
        await repeat_check(partial(check_topic_at, world, topic, world.active))


async def _until_offloaded(world: World, topic: Topic | Log) -> None:
    async def has_ended() -> bool:
        state = (await world.admin.topics.stats(full(topic))).offload
        return state is None or not state.requested

    await require_eventually(has_ended, f"{topic} is offloaded")


@step(2, lambda world: active_site(world) if open_topics(world) else [])
async def object_store_outage(world: World, site: Site) -> None:
    """Publishing goes on. Reads wait or fail, and leave nothing out."""
    topic, store = world.random.choice(open_topics(world)), site.data.objects
    await world.publish(topic, 3)
    await check_readable(world)
    await world.admin.topics.offload(full(topic))
    await _until_offloaded(world, topic)
    if world.current_sites == world.sites:
        await _free_bookies(world, topic)
    store.down = True
    try:
        number, crash = world.random.choice(site.brokers), world.chance(0.5)
        world.note(f"b{number} {'crashes' if crash else 'stops'}")
        await site.stop_broker(number, crash=crash)
        await site.start_broker(number)
        await world.publish(topic, 3)
        reads = asyncio.gather(_search(world, topic), read_all(world, site, topic, compacted=False))
        refused = store.requests["get"] + 3
        await require_eventually(
            lambda: reads.done() or store.requests["get"] >= refused, "the store is asked"
        )
        await world.admin.topics.offload(full(topic))
        await world.publish(topic, 3)
    finally:
        store.down = False
    await reads
    await _until_offloaded(world, topic)
    await check_all(world)
    await check_readable(world)


async def _free_bookies(world: World, topic: Topic) -> None:
    await world.admin.policies.set({"offload_deletion_lag_ms": 0}, namespace=NAMESPACE)

    async def is_freed() -> bool:
        await world.active.maintain(full(topic))
        state = (await world.admin.topics.stats(full(topic))).offload
        return state is None or not state.both_tiers_bytes

    await require_eventually(is_freed, f"the bookies have deleted the offloaded ledgers of {topic}")


async def _search(world: World, topic: Topic) -> None:
    expected = {*topic.retained}
    with suppress(MagnetarError):
        pages = world.admin.messages.search(full(topic))
        missing = expected - {number_of(one) async for page in pages for one in page.messages}
        require(not missing, LOST, f"a search in {topic} passes {listed(missing)} in an outage")


async def check_no_leftovers(world: World) -> None:
    """Check that each object store has the objects that topics name, and no others."""
    for site in world.sites:

        async def check(site: Site = site) -> None:
            unneeded = await site.unneeded_objects()
            require(not unneeded, GONE, f"the object store of {site} keeps {listed(unneeded)}")

        await repeat_check(check)
        gone = site.data.inherited - site.data.objects.objects.keys()
        require(not gone, LOST, f"{site} has deleted its original's {listed(gone)}")
