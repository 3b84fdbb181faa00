"""`fsck --repair` deletes only ledgers that can no longer be needed (R21)."""

import pytest

from ledger.quorum import Quorums
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.ledgers import ADOPTED_PROPERTIES, STATE_PROPERTIES
from metadata.restorations import Restorations
from metadata.spilled_ledgers import SpilledLedgers
from metadata.topics import TopicRecord
from metadata.unclaimed_ledgers import UnclaimedLedgers
from server.tools import fsck as tool
from server.tools.fsck import fsck
from tests.ledger.cluster import TOPIC, cluster
from tests.ledger.repairing import repair_parts

BROKER = BrokerRegistration("b1", "1", Address("127.0.0.1", 1), None)


@pytest.fixture
async def world():
    async with cluster(*"abcd") as made:
        made.parts = await repair_parts(made)
        made.parts.clock.wall_ms = lambda: 2**50  # every ledger is old
        yield made


async def test_repair_deletes_an_empty_orphan_and_keeps_even_one_unconfirmed_entry(world):
    empty, used = [await world.store.create(Quorums()) for _ in range(2)]
    await used.add(b"message")

    assert [found.ledger_id for found in (await fsck(world.parts)).findings] == [used.ledger_id]
    [kept] = (await fsck(world.parts, repair=True)).findings
    assert kept.ledger_id == used.ledger_id and not await world.ledgers.exists(empty.ledger_id)
    report = await fsck(world.parts, repair=True, discard=True)
    assert (report.deleted_orphans, report.ledgers, report.findings) == (1, 0, [])


async def test_a_ledger_stays_writable_while_its_creator_lives(world):
    writer = await world.store.create(Quorums())
    await BrokerRepository(world.session).register(BROKER)

    [finding] = (await fsck(world.parts, repair=True, discard=True)).findings

    assert "broker b1" in finding.problem
    assert await writer.add(b"late") == 0


async def test_a_ledger_stays_if_its_creator_lists_it_and_stops_during_the_scan(world, monkeypatch):
    brokers, scan = BrokerRepository(world.session), tool.all_topics
    await brokers.register(BROKER)
    writer = await world.store.create(Quorums())

    async def overtaken(store, damaged):
        async for topic in scan(store):
            yield topic
        await world.topics.create(TopicRecord(TOPIC, state_ledgers=(writer.ledger_id,)))
        await brokers.unregister("b1")

    monkeypatch.setattr(tool, "all_topics", overtaken)

    assert not (await fsck(world.parts, repair=True, discard=True)).deleted_orphans


async def test_entries_on_a_bookie_that_restored_metadata_forgot_keep_a_ledger(world):
    writer = await world.store.create(Quorums(1, 1, 1))
    backup = writer.metadata
    [first] = backup.bookies
    world.bookies[first].down = True
    await writer.add(b"after the backup")
    writer.abandon("stopped")
    world.bookies[first].down = False
    await world.ledgers.update(backup, (await world.ledgers.get(backup.ledger_id))[1])
    await Restorations(world.session).note(1, 1, 1)

    [finding] = (await fsck(world.parts, repair=True)).findings

    assert "see its entries" in finding.problem


async def test_half_adopted_ledgers_and_topics_without_a_namespace_keep_their_data(world):
    await world.store.create(Quorums(), ADOPTED_PROPERTIES)
    listed = await world.store.create(Quorums())
    await world.topics.create(TopicRecord("persistent://a/b/c", state_ledgers=(listed.ledger_id,)))

    assert (await fsck(world.parts, repair=True, discard=True)).ledgers == 2


async def test_a_spilled_ledger_is_no_orphan(world):
    writer = await world.store.create(Quorums())
    await writer.add(b"message")
    await SpilledLedgers(world.session).add("0123", writer.ledger_id)

    report = await fsck(world.parts, repair=True, discard=True)

    assert (report.deleted_orphans, report.ledgers, report.findings) == (0, 1, [])


async def test_an_unfinished_snapshot_is_no_problem_unless_it_is_from_before_a_restore(world):
    async def snapshot():
        writer = await world.store.create(Quorums(), STATE_PROPERTIES)
        await writer.add(b"cursors")
        writer.abandon("killed")
        return writer.ledger_id

    older = await snapshot()
    await Restorations(world.session).note_whole(1)
    newer = await snapshot()

    for repair in (False, True):
        report = await fsck(world.parts, repair=repair)
        assert [finding.ledger_id for finding in report.findings] == [older]
        assert await world.ledgers.exists(older)
        assert await world.ledgers.exists(newer) == bool(report.notes) == (not repair)


async def test_a_ledger_that_its_topic_listed_only_after_a_backup_can_be_adopted(world):
    parts = world.parts
    parts.clock.wall_ms = lambda: 0  # it need not be old
    early = await world.store.create(Quorums())
    await early.add(b"after the backup")
    await Restorations(world.session).note(early.ledger_id, early.ledger_id + 1, 1)

    assert (await fsck(parts)).findings
    (finding,) = (await fsck(parts, repair=True)).findings

    assert "adopt or drop it" in finding.problem
    assert await UnclaimedLedgers(world.session).list() == [early.ledger_id]
    assert (await world.store.adopt(early.ledger_id, Quorums(3, 3, 2))).last_entry == 0
