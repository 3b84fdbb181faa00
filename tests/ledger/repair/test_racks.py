"""Copies that share a rack are reported and moved, and moving ends (R18)."""

import random
from dataclasses import replace

import pytest

from bookie.repair.auditor import Auditor
from bookie.repair.status import RepairStatus
from ledger.placement import Placement
from ledger.quorum import Quorums
from ledger.repair.copying import RepairIncomplete
from ledger.repair.racks import choose_move
from ledger.repair.roster import Roster
from ledger.wire import Status
from magnetar.runtime.network import Address
from metadata.bookies import BookieRegistration
from server.tools.health import health
from serverlib.background_work import BackgroundWork
from tests.ledger.cluster import cluster
from tests.ledger.repairing import entries_on, repair_parts, written
from tests.support.waiting import eventually


@pytest.fixture
async def world():
    async with cluster(*"abcd") as made:
        await made.unregister("d")
        yield made


async def add_bookie(world, racks):
    await world.register("d")
    for name, rack in zip("abcd", racks, strict=True):
        await world.repository.update(replace(world.directory.get(name), rack=rack))
    await eventually(lambda: [world.directory.get(name).rack for name in "abcd"] == [*racks])
    return await repair_parts(world)


async def is_reported(parts):
    return any("rack" in found.problem for found in (await health(parts)).problems)


async def test_the_audit_reports_and_moves_closed_and_open_ledgers(world, monkeypatch):
    monkeypatch.setattr("bookie.repair.auditor.auditor_of", lambda *_: "a")
    ledgers = [await written(world), await written(world, close=False)]
    parts = await add_bookie(world, racks="1112")
    status = RepairStatus()
    auditor = Auditor("a", parts, status, BackgroundWork(parts.clock))

    await auditor.run_once()
    assert (status.misplaced_ledgers, status.under_replicated_ledgers) == (1, 0)
    assert await is_reported(parts)
    await parts.clock.sleep(parts.limits.close_timeout_s + 1)
    await auditor.run_once()
    await parts.clock.sleep(parts.limits.audit_interval_s)
    await auditor.run_once()

    assert status.misplaced_ledgers == 0
    assert not await is_reported(parts)
    assert [len(entries_on(world, "d", ledger)) for ledger in ledgers] == [10, 10]


@pytest.mark.parametrize(
    "racks", ["1111", "1122", "1234", [""] * 4, [*"111", ""], ["", "", "", "2"]]
)
async def test_a_bookie_that_adds_no_needed_rack_gets_no_stored_entry(world, racks):
    ledger = await written(world)
    parts = await add_bookie(world, racks)

    await parts.repairer.spread(ledger.ledger_id)

    assert not entries_on(world, "d", ledger)
    assert not await is_reported(parts)


async def test_the_old_copy_stays_in_the_record_until_the_new_one_is_complete(world):
    ledger = await written(world)
    parts = await add_bookie(world, racks="1112")
    world.bookies["d"].add_status = Status.UNKNOWN

    with pytest.raises(RepairIncomplete):
        await parts.repairer.spread(ledger.ledger_id)

    assert (await parts.records.get(ledger.ledger_id))[0] == ledger


async def test_an_empty_ledger_stays_because_a_restore_may_be_filling_it(world):
    writer = await world.store.create(Quorums(3, 3, 2))
    await writer.close()
    parts = await add_bookie(world, racks="1112")

    await parts.repairer.spread(writer.metadata.ledger_id)

    assert (await parts.records.get(writer.metadata.ledger_id))[0] == writer.metadata


def test_moving_ends_and_a_new_ensemble_needs_none():
    chance = random.Random(1)
    for ledger_id in range(300):
        racks = {name: f"/{chance.randrange(3)}/{chance.randrange(2)}" for name in "abcdefgh"}
        roster = Roster(
            {
                name: BookieRegistration(name, Address(name, 1), None, rack)
                for name, rack in racks.items()
            }
        )
        size = chance.randint(2, 6)
        copies = chance.randint(1, size)
        placed = Placement(chance).ensemble([*map(roster.candidate, racks)], size)
        ensemble = tuple(chance.sample([*racks], size))

        for _ in range(size):
            move = choose_move(ledger_id, ensemble, copies, roster)
            ensemble = tuple(move.get(name, name) for name in ensemble)

        assert not choose_move(ledger_id, ensemble, copies, roster)
        assert not choose_move(ledger_id, placed, copies, roster)
