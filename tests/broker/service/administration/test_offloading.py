"""The call that offloads a topic, and what statistics, `why-space` and `trace` say about it."""

import asyncio
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from broker.service.administration.topics.stats import unloaded_stats
from magnetar import Client
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, NotSupported
from tests.broker.offloading import OFFLOAD_LIMITS
from tests.broker.tiers import ORDERS, Tiers, tiers
from tests.memory_objects import MemoryObjects
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def reasons(world: Tiers) -> list[str | None]:
    ledgers = (await world.boss.admin.topics.why_space(ORDERS)).ledgers
    found = (one.on_bookies_because for one in ledgers if one.use == "messages")
    return [one and one.reason for one in found]


async def test_each_limit_offloads_its_ledgers_and_each_counts_once(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        admin, ids = world.boss.admin, await world.fill()
        before = await admin.topics.stats(ORDERS)
        each = before.ledgers[0].size_bytes
        assert (before.offload, await reasons(world)) == (None, ["no_policy", "no_policy", "open"])
        with pytest.raises(InvalidArgument, match="not both"):
            await admin.topics.offload(ORDERS, before=ids[1], keep_bytes=1)

        await admin.topics.offload(ORDERS, before=ids[1])
        assert await world.where() == ["both", "bookies", "bookies"]
        assert (await reasons(world))[0] == "deletion_lag"
        await world.set(offload_deletion_lag_ms=0, offload_threshold_bytes=1 << 30)
        assert await world.where() == ["store", "bookies", "bookies"]
        assert await reasons(world) == [None, "below_threshold", "open"]
        await world.set(offload_deletion_lag_ms=-1)
        await admin.topics.offload(ORDERS, keep_bytes=2 * each - 1)
        assert await world.where() == ["store", "both", "bookies"]

        stats = await admin.topics.stats(ORDERS)
        state, sizes = stats.offload, (each, each, each)
        assert (state.status, stats.storage_bytes) == ("SUCCESS", before.storage_bytes)
        assert (state.store_only_bytes, state.both_tiers_bytes, state.bookies_only_bytes) == sizes
        assert (await admin.topics.why_space(ORDERS)).store_only_bytes == each
        traces = [await admin.messages.trace(ORDERS, one) for one in ids]
        assert [(x.offloaded, len(x.bookies)) for x in traces] == [(True, 0), (True, 1), (False, 1)]

        await admin.topics.unload(ORDERS)
        await eventually(lambda: ORDERS in dict(world.node.broker.inventory.unloaded()))
        unloaded = dict(world.node.broker.inventory.unloaded())[ORDERS]
        assert unloaded_stats(ORDERS, unloaded).offload == state


async def test_a_message_id_selects_its_partition_and_no_limit_all(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        admin, parts = world.boss.admin, [f"{ORDERS}-partition-{number}" for number in range(2)]
        await admin.topics.create(ORDERS, 3)
        _, ids = [await world.fill(one) for one in parts]
        with pytest.raises(InvalidArgument, match="not in any partition"):
            await admin.topics.offload(ORDERS, before=replace(ids[2], partition=3))

        await admin.topics.offload(ORDERS, before=ids[2])
        assert [(await world.where(one)).count("both") for one in parts] == [0, 2]
        stats = await admin.topics.stats(ORDERS)
        assert stats.offload.bookies_only_bytes == 2 * stats.offload.both_tiers_bytes

        await admin.topics.offload(ORDERS)
        assert [await world.where(one) for one in parts] == [["both"] * 3] * 2


async def test_only_a_superuser_learns_where_the_failing_store_is(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("broker.topic.retention.offloader.RETRY_MIN_S", 3_600)
    async with tiers(tmp_path, offload=replace(OFFLOAD_LIMITS, retry_max_s=3_600)) as world:
        admin, ids, objects = world.boss.admin, await world.fill(), world.objects
        await world.set(offload_deletion_lag_ms=0)
        objects.down = True
        await admin.topics.offload(ORDERS)
        await eventually(lambda: world.loaded().offloader.failure)

        stats = await admin.topics.stats(ORDERS)
        assert (stats.offload.status, stats.offload.due_bytes) == ("ERROR", stats.storage_bytes)
        assert await reasons(world) == ["offload_failing"] * 3
        assert objects.location not in repr([stats, await admin.topics.why_space(ORDERS)])
        assert objects.location in (await world.state()).last_error

        objects.down = False
        await admin.topics.offload(ORDERS)  # does not wait for the next retry
        assert await world.where() == ["store"] * 3
        del objects.objects[objects.ledgers[0]]
        path = f"persistent/shop/sales/orders/ledger/{ids[0].ledger_id}/entry/0"
        _, refusal = await world.call("GET", path)
        assert "object is lost" in refusal["reason"]
        stats = await admin.topics.stats(ORDERS)
        assert "object is lost" in stats.offload.read_error
        assert objects.location not in repr([stats, refusal])
        assert objects.location in (await world.state()).read_error


async def test_without_a_store_a_request_is_refused_and_a_policy_is_an_error(tmp_path) -> None:
    async with tiers(tmp_path, has_store=False) as world:
        await world.fill()
        with pytest.raises(NotSupported, match="--object-store"):
            await world.boss.admin.topics.offload(ORDERS)
        assert await reasons(world) == [None] * 3

        await world.set(offload_threshold_ms=0)
        state = await world.state()
        assert (state.status, "--object-store" in state.last_error) == ("ERROR", True)
        assert await reasons(world) == ["no_store"] * 3


async def test_the_command_waits_for_the_owner_and_reports_its_failure() -> None:
    objects = MemoryObjects()
    options = {"object_store": objects, "offload": OFFLOAD_LIMITS}
    async with InProcessCluster() as made, made.broker("b1", **options) as owner:
        async with Client(f"magnetar://{owner.address}") as client:
            await (await client.create_producer("t")).send(b"a")

        async with made.broker("b2", **options) as other:

            def run(line: str):
                words = ["admin", "topics", *line.split(), "--url", f"magnetar://{other.address}"]
                return asyncio.to_thread(CliRunner().invoke, app, words)

            await run("offload t --keep-bytes 1000 --wait")
            assert not objects.ledgers
            objects.down = True
            assert "is down" in str((await run("offload t --wait")).exception)
            objects.down = False
            assert (await run("offload t --wait")).stdout.startswith("the object store has ")
            assert len(objects.ledgers) == 1
            assert "SUCCESS: 0 B only in the store" in (await run("stats t")).stdout
            assert "both: offload_deletion_lag_ms keeps" in (await run("why-space t")).stdout
