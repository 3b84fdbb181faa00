"""Restored metadata meets ledgers that were offloaded after the backup (O6 to O8)."""

import asyncio
from dataclasses import replace

import pytest

from broker.cluster.restored_objects import RestoredObjects
from broker.service.administration.cluster.view import ClusterView
from broker.service.doctor.findings import FindingCode
from broker.service.doctor.server_rules import of_servers
from broker.topic.log.holes import hole_at
from ledger.offload.cleaner import ADOPTION_TIMEOUT_MS
from ledger.offload.waiting import StoreUnavailable, short_wait
from ledger.position import Position
from magnetar.errors import (
    EntryNotFound,
    EntryUnknown,
    NotSupported,
    RecoveryAborted,
    ResourceNotFound,
)
from metadata import paths
from metadata.unclaimed_ledgers import UnclaimedLedgers
from tenants.policies import TopicPolicies
from tests.broker.offloading import AT_ONCE, PAYLOADS, filled, offloaded, tiers, with_store
from tests.broker.restoring import administration, backup_of, collect_garbage, payloads, restore
from tests.broker.world import TOPIC, Publisher, world
from tests.memory_objects import flipped
from tests.support.waiting import eventually

OFF = TopicPolicies()
HOUR_MS = 3_600_000
LATER = replace(AT_ONCE, offload_deletion_lag_ms=HOUR_MS)
FOUND = "persistent://public/default/found"


@pytest.fixture
async def made():
    async with world() as one:
        yield one


@pytest.fixture(autouse=True)
def without_background_search(monkeypatch):
    """The tests call `check` when they want it."""
    monkeypatch.setattr(RestoredObjects, "run", lambda _self: asyncio.Event().wait())


async def freed(topic):
    topic.policies = AT_ONCE
    return await offloaded(topic)


async def offloaded_after_backup(made, policies=OFF):
    """Return a backup with three closed ledgers, which then leave the bookies."""
    topic = await offloaded(await filled(await with_store(made, policies)))
    backup = await backup_of(made)
    assert tiers(await freed(topic)) == ["store"] * 3
    return backup


async def newer_than_backup(made):
    """Return a backup without the topic, whose ledgers are then only in the store."""
    node = await with_store(made)
    await node.broker.parts.offloading.store.ensure_marker()
    backup = await backup_of(made)
    topic = await offloaded(await filled(node))
    return backup, [one.ledger_id for one in topic.log.managed.record.ledgers]


async def sweep(node):
    cleaner = node.broker.parts.offloading.cleaner
    assert await cleaner.delete_pending() and await cleaner.sweep()


async def with_objects(node):
    return [one.ledger_id for one in await administration(node).list() if one.topic]


async def findings(node):
    await node.broker.parts.restored_objects.check()
    servers = await ClusterView(node.broker, node.session, None).servers(0)
    codes = (FindingCode.OBJECTS_NOT_TAKEN_OVER, FindingCode.LEDGERS_UNCLAIMED)
    return [one for one in of_servers(servers) if one.code in codes]


def lose(made, ledger_id, entries):
    for name in made.ground.names:
        for entry_id in entries:
            del made.ground.bookies[name].ledgers[ledger_id].entries[entry_id]


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_a_read_finds_the_object_and_a_store_that_is_down_is_no_loss(made, is_noticed):
    backup = await offloaded_after_backup(made)
    assert paths.OBJECT_STORE not in backup
    await restore(made, backup, is_noticed=is_noticed)
    node = await with_store(made, OFF)
    topic, store = await node.topic(), made.object_store

    store.down = True
    with pytest.raises(EntryUnknown, match="object store failed"):
        await payloads(node)
    store.down = False
    store.on_get = lambda key, data: flipped(data) if len(data) < 500 else data
    with pytest.raises(EntryUnknown, match="wrong bytes"):
        await payloads(node)
    assert "bookies" in tiers(topic)
    store.on_get = lambda key, data: data

    assert await payloads(node) == PAYLOADS
    assert tiers(topic) == ["store"] * 3
    for info in topic.log.managed.record.ledgers:
        assert not await made.ground.ledgers.exists(info.ledger_id)
    await sweep(node)
    assert len(store.ledgers) == 3 and await payloads(node) == PAYLOADS


@pytest.mark.parametrize("is_closed_by_repair", [False, True])
async def test_a_ledger_that_was_open_in_the_backup_keeps_its_entries(made, is_closed_by_repair):
    node = await with_store(made, OFF)
    publisher, topic = await Publisher.open(node, "p"), await node.topic()
    await publisher.publish(b"before")
    backup, ledger_id = await backup_of(made), topic.log.last_position.ledger_id
    await publisher.publish(b"after")
    await topic.log.managed.roll()
    await freed(topic)
    await restore(made, backup)
    if is_closed_by_repair:
        assert (await made.ground.store.recover(ledger_id)).last_entry == -1
    node = await with_store(made, OFF)

    made.object_store.down = True
    with pytest.raises(RecoveryAborted, match="object store failed"):
        await node.topic()
    made.object_store.down = False
    await (await Publisher.open(node, "q")).publish(b"new")

    assert await payloads(node) == [b"before", b"after", b"new"]
    assert not await made.ground.ledgers.exists(ledger_id)


async def test_an_open_ledger_is_empty_only_once_its_object_stays_missing(made):
    node = await with_store(made, OFF)
    await node.broker.parts.offloading.store.ensure_marker()
    await (await Publisher.open(node, "p")).publish(b"one")
    backup, topic, store = await backup_of(made), await node.topic(), made.object_store
    await topic.log.managed.roll()
    await freed(topic)
    await restore(made, backup)
    hidden = {key: store.objects.pop(key) for key in store.ledgers}
    made.object_store = None
    with pytest.raises(RecoveryAborted, match="--object-store"):
        await (node := await made.broker()).topic()
    await made.kill(node)
    made.object_store = store
    node = await with_store(made, OFF, missing_object_s=60)
    with pytest.raises(RecoveryAborted, match="missing_object_s"):
        await node.topic()

    store.objects |= hidden
    assert await payloads(node) == [b"one"]


@pytest.mark.parametrize("policies", [OFF, LATER], ids=["bookies", "both"])
async def test_the_bookies_get_no_record_to_repair_even_if_nobody_reads(made, policies):
    await restore(made, await offloaded_after_backup(made, policies))
    node = await with_store(made, OFF)

    assert await node.broker.parts.restored_objects.check()

    topic = await node.topic()
    assert tiers(topic) == ["store"] * 3
    assert not {one.ledger_id for one in topic.log.managed.record.ledgers} & {
        one async for one in made.ground.ledgers.list()
    }


async def test_a_bookie_that_cannot_tell_does_not_hide_the_object(made):
    await restore(made, await offloaded_after_backup(made))
    node = await with_store(made, OFF)
    made.ground.bookies["k1"].limbo = True
    assert await payloads(node) == PAYLOADS
    assert "bookies" not in tiers(await node.topic())


async def test_a_copy_with_its_own_bookies_does_not_depend_on_the_originals_objects(made):
    topic = await filled(await with_store(made, OFF))
    backup = await backup_of(made)
    topic.policies = LATER
    await offloaded(topic)
    await restore(made, backup)
    node = await with_store(made, OFF)
    assert await node.broker.parts.restored_objects.check()
    assert tiers(await node.topic()) == ["bookies"] * 3


async def test_an_upload_finds_the_object_of_a_ledger_that_the_bookies_deleted(made):
    await restore(made, await offloaded_after_backup(made))
    topic = await offloaded(await (await with_store(made)).topic())
    assert (tiers(topic), len(made.object_store.ledgers)) == (["store"] * 3, 3)


async def test_one_wrong_read_does_not_cost_the_only_whole_copy(made):
    node = await with_store(made, LATER)
    store, topic = made.object_store, await offloaded(await filled(node))
    keys, wrong = store.ledgers, [store.ledgers[0]]
    lose(made, topic.log.managed.record.ledgers[0].ledger_id, [5])
    store.on_get = lambda key, data: data[:-1] if key in wrong and wrong.pop() else data
    node.clock.wall_offset_ms += HOUR_MS

    assert tiers(await offloaded(topic)) == ["store"] * 3
    await sweep(node)
    assert not wrong and store.ledgers == keys and await payloads(node) == PAYLOADS


async def test_the_object_that_replaced_the_recorded_one_is_kept_and_found(made):
    node = await with_store(made, LATER)
    store, topic = made.object_store, await offloaded(await filled(node))
    backup = await backup_of(made)
    del store.objects[store.ledgers[0]]
    await freed(topic)
    await restore(made, backup)
    node = await with_store(made, OFF)
    await administration(node).take_over()
    await sweep(node)
    assert await payloads(node) == PAYLOADS


async def test_a_former_owner_reports_no_loss(made):
    former = await with_store(made, OFF)
    log = (await filled(former)).log.managed
    former.broker.parts.takeovers.stop()
    owner = await with_store(made, name="b2")
    await owner.take()
    await offloaded(await owner.topic())
    await collect_garbage(made)
    with pytest.raises(EntryUnknown):
        await log.read(log.first_position, 1, 1)


async def test_the_search_for_a_holes_end_lists_the_store_once(made):
    topic = await filled(await with_store(made, OFF))
    log = topic.log.managed
    first = Position(log.record.ledgers[0].ledger_id, 0)
    lose(made, first.ledger_id, range(9))
    with pytest.raises(EntryNotFound) as lost:
        await log.read(first, 1, 1)
    assert (await hole_at(log, first, lost.value)).entries == 9
    assert made.object_store.requests["list"] == 1


async def test_newer_objects_are_adopted_or_dropped_and_only_then_deleted(made):
    backup, ids = await newer_than_backup(made)
    await restore(made, backup)
    node = await with_store(made, OFF)
    store, admin = made.object_store, administration(node)
    assert [(one.ledger_id, one.entries, one.topic) for one in await admin.list()] == [
        (one, 10, TOPIC) for one in ids
    ]
    unclaimed, older = await findings(node)
    assert unclaimed.problem.endswith(": 3")
    assert f"{sum(len(store.objects[key]) for key in store.ledgers):,} bytes" in older.problem

    assert await admin.drop(ids[2:]) == 1
    await sweep(node)
    assert len(store.ledgers) == 3
    assert await admin.take_over() == 3
    await sweep(node)
    assert (len(store.ledgers), await with_objects(node)) == (2, ids[:2])

    assert await admin.adopt(FOUND, ids[:2]) == 20
    await sweep(node)
    await (await Publisher.open(node, "q", topic=FOUND)).publish(b"new")
    assert await payloads(node, FOUND) == [*PAYLOADS[:20], b"new"]
    assert (await admin.list(), await findings(node)) == ([], [])
    await (await node.topic(FOUND)).truncate()
    await sweep(node)
    assert len(store.objects) == 1


async def test_a_ledger_that_the_bookies_have_in_part_is_adopted_whole(made):
    node = await with_store(made, LATER)
    backup = await backup_of(made)
    ids = [
        one.ledger_id for one in (await offloaded(await filled(node))).log.managed.record.ledgers
    ]
    lose(made, ids[1], range(5, 10))
    await restore(made, backup)
    node = await with_store(made, OFF)
    assert await administration(node).adopt(FOUND, ids) == 30
    assert await payloads(node, FOUND) == PAYLOADS
    assert tiers(await node.topic(FOUND)) == ["bookies", "store", "bookies"]
    assert not await made.ground.ledgers.exists(ids[1])


async def test_a_sweep_spares_a_running_adoption_and_reopens_an_interrupted_one(made, monkeypatch):
    backup, ids = await newer_than_backup(made)
    await restore(made, backup)
    node = await with_store(made, OFF)
    admin, create = administration(node), node.broker.catalog.create_topic
    await admin.take_over()

    async def after_a_sweep(name):
        await sweep(node)
        await create(name)

    monkeypatch.setattr(node.broker.catalog, "create_topic", after_a_sweep)
    await admin.adopt(FOUND, ids[:2])
    assert await payloads(node, FOUND) == PAYLOADS[:20]

    await UnclaimedLedgers(node.session).report(ids[2])
    await UnclaimedLedgers(node.session).begin_adoption(ids[2], node.clock.wall_ms())
    await sweep(node)
    assert await with_objects(node) == []
    node.clock.wall_offset_ms += ADOPTION_TIMEOUT_MS + 1
    await sweep(node)
    assert await with_objects(node) == ids[2:]


@pytest.mark.parametrize("uploads_first", [False, True])
async def test_a_restore_that_nobody_noticed_costs_no_object(made, uploads_first):
    backup, ids = await newer_than_backup(made)
    await restore(made, backup, is_noticed=False)
    node = await with_store(made)
    if uploads_first:
        assert tiers(await offloaded(await filled(node))) == ["store"] * 3
    await sweep(node)
    assert await UnclaimedLedgers(node.session).list() == ids
    await administration(node).adopt(FOUND, ids)
    assert await payloads(node, FOUND) == PAYLOADS


async def test_a_takeover_spares_a_copy_and_is_not_inherited(made):
    node = await with_store(made)
    store, topic = made.object_store, await offloaded(await filled(node))
    first = await backup_of(made)
    assert await findings(node) == []
    await restore(made, first)  # the copy
    node = await with_store(made)
    await (await Publisher.open(node, "q", topic=FOUND)).publish(b"of the copy")
    await (topic := await node.topic(FOUND)).log.managed.roll()
    await offloaded(topic)
    copy, everything = await node.broker.parts.offloading.store.generation(), store.ledgers

    await restore(made, first, is_noticed=False)  # the original
    await sweep(node := await with_store(made))
    assert (store.ledgers, await findings(node), await with_objects(node)) == (everything, [], [])

    await restore(made, first)  # the original, restored
    admin = administration(node := await with_store(made))
    assert await admin.take_over() == 3
    assert f"take-over {copy}" in (await findings(node))[-1].remedy
    taken = await backup_of(made)

    await restore(made, taken)  # a copy of that
    await (await (node := await with_store(made)).topic()).truncate()
    await sweep(node)
    assert store.ledgers == everything

    await restore(made, taken, is_noticed=False)
    admin = administration(node := await with_store(made))
    await (await node.topic()).truncate()
    await admin.drop(await with_objects(node))
    await sweep(node)
    assert [key.rpartition("/")[2].partition("-")[0] for key in store.ledgers] == [copy]
    with pytest.raises(ResourceNotFound, match=copy):
        await admin.take_over([copy, "abc"])
    assert await admin.take_over([copy]) == 1
    await sweep(node)
    assert store.ledgers == []


async def test_what_the_original_wrote_after_the_copy_is_unclaimed_after_a_takeover(made):
    backup, ids = await newer_than_backup(made)
    await restore(made, backup)
    copy = await backup_of(made)
    await restore(made, backup, is_noticed=False)
    await made.ground.ledgers.skip_to(1 << 40)
    await offloaded(await filled(await with_store(made)))
    await restore(made, copy, is_noticed=False)
    admin = administration(node := await with_store(made))
    assert await with_objects(node) == ids
    await admin.take_over()
    await sweep(node)
    assert len(await with_objects(node)) == 6


async def test_a_takeover_needs_a_store(made):
    with pytest.raises(NotSupported, match="--object-store"):
        await administration(await made.broker()).take_over()


async def test_a_broker_searches_the_store_when_it_starts(made, monkeypatch):
    await restore(made, await offloaded_after_backup(made))
    monkeypatch.undo()
    registry = (await with_store(made, OFF)).broker.registry
    await eventually(lambda: registry.get(TOPIC) and tiers(registry.get(TOPIC)) == ["store"] * 3)


async def test_a_search_outlives_a_reader_that_does_not_wait(made, monkeypatch):
    await restore(made, await offloaded_after_backup(made))
    topic = await (await with_store(made, OFF)).topic()
    monkeypatch.setattr("ledger.offload.waiting.SHORT_WAIT_S", 0)
    made.object_store.responding.clear()
    with short_wait(), pytest.raises(StoreUnavailable):
        await topic.log.managed.read(topic.log.managed.first_position, 1, 1)
    made.object_store.responding.set()
    await eventually(lambda: tiers(topic)[0] == "store")


async def test_an_unrecorded_marker_stays_as_long_as_objects_are_unclaimed(made):
    backup, ledger_ids = await newer_than_backup(made)
    await restore(made, backup, is_noticed=False)
    node, objects = await with_store(made), made.object_store.objects
    [marker] = [key for key in objects if "/marker-" in key]
    objects[unrecorded := f"{marker}0"] = objects[marker]

    await sweep(node)
    assert await with_objects(node) == ledger_ids and unrecorded in objects

    await administration(node).drop(ledger_ids)
    await sweep(node)
    assert [*objects] == [marker]
