"""Repair reads what has changed, and still finds every missing copy."""

import asyncio
from dataclasses import replace

import pytest

from bookie.repair.auditor import Auditor
from bookie.repair.rejoining import Rejoining
from bookie.repair.status import RepairStatus
from magnetar.runtime.clock import SystemClock
from metadata import paths
from metadata.ledgers import Fragment
from metadata.polled_nodes import PolledFolders
from metadata.records import encode_record
from metadata.restorations import Restorations
from serverlib.background_work import BackgroundWork
from tests.bookie.harness import harness
from tests.ledger.cluster import cluster
from tests.ledger.repairing import entries_on, repair_parts, take_down, written
from tests.metadata.recorded_reads import record_reads
from tests.support.waiting import eventually


@pytest.fixture
async def world():
    async with cluster("a", "b", "c") as made:
        yield made


@pytest.fixture
async def parts(world):
    return await repair_parts(world)


@pytest.fixture
def audit(world, parts, monkeypatch):
    """A function with which "a" audits all ledgers. It returns the number that lack copies."""
    monkeypatch.setattr("bookie.repair.auditor.REREAD_PER_AUDIT", 0)
    monkeypatch.setattr("bookie.repair.auditor.auditor_of", lambda *_: "a")
    status = RepairStatus()
    auditor = Auditor("a", parts, status, BackgroundWork(parts.clock), PolledFolders(world.session))

    async def run():
        await parts.clock.sleep(parts.limits.audit_interval_s)
        await auditor.run_once()
        return status.under_replicated_ledgers

    return run


async def change(parts, ledger, **changes):
    _, version = await parts.records.get(ledger.ledger_id)
    await parts.records.update(replace(ledger, **changes), version)


async def test_idle_audits_read_a_fixed_number_of_records_in_turn(world, parts, audit, monkeypatch):
    for folder in range(10):
        await parts.records.skip_to(folder << 12)
        await written(world)
    for _ in range(3):
        await audit()
    monkeypatch.setattr("bookie.repair.auditor.REREAD_PER_AUDIT", 2)
    reads = record_reads(world.session, below=paths.LEDGERS)

    for _ in range(5):
        await audit()

    assert sorted(reads) == [paths.ledger(folder << 12) for folder in range(10)]


async def test_a_restart_makes_the_auditor_read_no_known_record(world, parts, audit):
    ledger = await written(world)
    await audit()
    reads = record_reads(world.session, below=paths.ledger(ledger.ledger_id))

    await take_down(world, parts, "b", for_s=1)
    while_down = await audit()
    await world.register("b", incarnation="2")

    assert (while_down, await audit(), reads) == (1, 0, [])


async def test_a_returning_bookie_reads_only_the_records_of_its_ledgers(world, parts):
    own, *_ = [await written(world) for _ in range(3)]
    async with harness() as bookie:
        await bookie.fill(10, ledger=own.ledger_id)
        await bookie.indexed()
        reads = record_reads(world.session)

        await Rejoining("a", bookie.storage, parts).catch_up()

    assert reads == [paths.ledger(own.ledger_id)]


async def test_a_returning_bookie_gets_a_whole_ledger_while_another_is_down(world, parts, audit):
    ledger = await written(world)
    entries_on(world, "b", ledger).clear()
    for name in "bc":
        await take_down(world, parts, name, for_s=1)
    await audit()

    world.bookies["b"].down = False
    await world.register("b", incarnation="2")
    await audit()

    assert len(entries_on(world, "b", ledger)) == 10


async def test_a_copy_that_another_process_moved_to_a_lost_bookie_is_replaced(world, parts, audit):
    ledger = replace(await written(world), ensemble_size=2, write_quorum=2, wanted_write_quorum=2)
    await change(parts, ledger, fragments=(Fragment(0, ("a", "b")),))
    await audit()
    await change(parts, ledger, fragments=(Fragment(0, ("a", "c")),))

    await take_down(world, parts, "c")
    await audit()

    assert (await parts.records.get(ledger.ledger_id))[0].bookies == {"a", "b"}


@pytest.mark.parametrize("stage", ["_plan", "_plan_moves"])
async def test_a_lost_bookie_does_not_wait_for_routine_planning(world, parts, monkeypatch, stage):
    monkeypatch.setattr("bookie.repair.auditor.auditor_of", lambda *_: "a")
    monkeypatch.setattr("serverlib.background_work.ITEMS_PER_TURN", 1)
    monkeypatch.setattr("serverlib.background_work.TURN_CPU_S", 0)
    ledger = replace(await written(world), ensemble_size=2, write_quorum=2, wanted_write_quorum=2)
    await change(parts, ledger, fragments=(Fragment(0, ("a", "c")),))
    background = BackgroundWork(SystemClock())
    auditor = Auditor("a", parts, RepairStatus(), background)
    plan = getattr(auditor, stage)
    is_planning = asyncio.Event()

    async def plan_without_budget():
        background._spent_s += 3_600
        is_planning.set()
        await plan()

    async def audit_twice():
        for _ in range(2):
            await auditor.run_once()

    async def holders():
        return (await parts.records.get(ledger.ledger_id))[0].bookies

    setattr(auditor, stage, plan_without_budget)
    async with asyncio.TaskGroup() as group:
        auditing = group.create_task(audit_twice())
        await is_planning.wait()
        await take_down(world, parts, "c")

        await eventually(holders, {"a", "b"})
        auditing.cancel()


async def test_restored_metadata_are_audited_again(world, parts, audit):
    ledger = await written(world)
    await audit()
    del entries_on(world, "b", ledger)[9]

    await Restorations(world.session).note(1, 9, 1)
    await audit()

    assert len(entries_on(world, "b", ledger)) == 10


async def test_a_ledger_that_a_restore_was_writing_is_audited_again(world, parts, audit):
    ledger = await written(world)
    del entries_on(world, "b", ledger)[9]
    await world.session.create(paths.UNFINISHED_RESTORE, encode_record({"backup": "1"}))
    await change(parts, ledger, last_entry=-1)
    await audit()

    await change(parts, ledger, last_entry=9)
    await audit()

    assert len(entries_on(world, "b", ledger)) == 10
