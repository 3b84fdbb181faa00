"""Doctor and the metrics name the object store when it is the cause."""

import re

import pytest

from broker.service.doctor.topic_rules import of_topic
from magnetar import ConsumerType
from magnetar.admin.topic_values import HoldStats, OffloadStats, SubscriptionStats, TopicStats
from tests.broker.protocols.http.rest.world import enforced
from tests.broker.tiers import ORDERS, Tiers, tiers
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def findings(client, topic: str = "") -> dict[str, str]:
    found = await client.admin.diagnose(topic)
    return {one.code: one.problem for one in found if one.severity != "note"}


async def metric(world: Tiers, name: str) -> float:
    _, text = await world.call("GET", "/metrics", role="root")
    return float(re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.M)[-1])


async def test_an_outage_is_blamed_neither_on_consumers_nor_on_bookies(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        objects, admin = world.objects, world.boss.admin
        await admin.topics.create(ORDERS)
        await admin.subscriptions.create(ORDERS, "s")
        await world.fill()
        await world.set(offload_threshold_bytes=0, offload_deletion_lag_ms=0)
        assert await world.where() == ["store", "store", "bookies"]
        in_store = (await world.state()).store_only_bytes

        objects.down = True
        await admin.topics.offload(ORDERS)
        consumer = await world.boss.subscribe(ORDERS, "s")
        await eventually(lambda: world.loaded().state.subscriptions["s"].view.read_problem)
        await eventually(lambda: world.loaded().offloader.failure)

        own = {"offload_unreadable", "offload_failing"}
        of_root, of_boss = await findings(world.root), await findings(world.boss)
        assert {*of_root} == {*of_boss} == {*own, "object_store_unavailable"}
        assert {*await findings(world.boss, ORDERS)} == own
        assert all("memory://objects is down" in one for one in of_root.values())
        assert objects.location not in repr([of_boss, await admin.topics.stats(ORDERS)])
        for name in ("failing_topics", "unreadable_topics", "due_bytes", "read_errors_total"):
            assert await metric(world, f"magnetar_broker_offload_{name}") > 0
        assert await metric(world, "magnetar_broker_offload_store_only_bytes") == in_store

        objects.down = False
        for _ in range(3):
            await consumer.acknowledge(await consumer.receive(30_000))
        await consumer.close()
        await world.where()
        assert not await findings(world.root)


async def test_brokers_without_the_clusters_store_and_failing_deletions_are_found(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        await world.fill()
        await world.boss.admin.topics.offload(ORDERS)
        await world.where()
        offloaded_bytes = (await world.state()).offloaded_bytes
        await world.boss.admin.topics.unload(ORDERS)
        for name in ("magnetar_broker_offloaded_bytes", "pulsar_storage_offloaded_size"):
            await eventually(lambda name=name: metric(world, name), offloaded_bytes)

        world.objects.delete = lambda _key: world.objects.get("missing", 0, 1)
        await world.boss.admin.topics.delete(ORDERS)
        await eventually(lambda: world.node.broker.parts.offloading.cleaner.failure)
        assert await metric(world, "magnetar_broker_offload_pending_deletions") == 3
        access = enforced(tmp_path)
        async with (
            world.made.broker("b2", access=access),
            world.made.broker("b3", access=access, object_store=MemoryObjects()),
        ):
            await eventually(lambda: len(world.node.broker.directory.all()), 3)
            found = await findings(world.root)

        assert "b1 cannot delete the objects of 3 ledgers" in found["object_deletion_failing"]
        assert "b2 has no object store" in found["object_store_missing"]
        assert re.search("b3 .* not the store", found["object_store_unavailable"])


async def test_a_threshold_at_a_site_without_a_store_is_found(tmp_path) -> None:
    async with tiers(tmp_path, has_store=False) as world:
        await world.fill()
        assert not await findings(world.boss)

        await world.set(offload_threshold_ms=1)

        assert [*await findings(world.boss)] == ["object_store_missing"]


def test_a_group_that_waits_for_the_store_is_not_called_slow() -> None:
    def codes(state: OffloadStats) -> set[str]:
        slow = SubscriptionStats("s", ConsumerType.Shared, backlog_messages=5, oldest_backlog_ms=1)
        holds = (HoldStats("group", "g", 5, 1),)
        stats = TopicStats(ORDERS, subscriptions=(slow,), holds=holds, offload=state)
        return {one.code for one in of_topic(stats, 10**9, False)}

    assert codes(OffloadStats()) == {"group_lags", "consumers_slow"}
    assert codes(OffloadStats(read_error="it is down")) == {"offload_unreadable"}


async def test_the_second_sweep_that_misses_an_object_reports_it_to_superusers(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        await world.fill()
        await world.set(offload_threshold_bytes=0, offload_deletion_lag_ms=0)
        assert await world.where() == ["store", "store", "bookies"]
        cleaner = world.node.broker.parts.offloading.cleaner
        stored = world.objects.objects
        lost = {key: stored.pop(key) for key in world.objects.ledgers}

        await cleaner.sweep()
        assert not await findings(world.root)
        await cleaner.sweep()
        assert "2 objects of 1 topic" in (await findings(world.root))["objects_missing"]
        assert not await findings(world.boss)

        stored |= lost | {min(lost): b"cut short"}
        await cleaner.sweep()
        assert min(lost) in (await findings(world.root))["objects_missing"]
        stored |= lost
        await cleaner.sweep()
        assert not await findings(world.root)
