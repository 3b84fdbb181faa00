"""R18: copies come back, and a record names a bookie only once that has the entries."""

from contextlib import suppress
from dataclasses import replace

import pytest

from ledger.ensemble_change import marked_under_replicated
from ledger.repair.copying import RepairIncomplete
from ledger.wire import Status
from metadata.ledgers import LedgerState
from tests.ledger.cluster import append, cluster, read_all
from tests.ledger.repairing import entries_on, repair_parts, take_down, written
from tests.support.waiting import eventually

ALL = list(range(10))


@pytest.fixture
async def world():
    async with cluster("a", "b", "c", "d") as made:
        yield made


@pytest.fixture
async def parts(world):
    return await repair_parts(world)


def first_and_spare(world, ledger):
    return ledger.fragments[0].ensemble[0], min(set(world.names) - ledger.bookies)


@pytest.mark.parametrize(
    ("quorums", "share"), [((3, 3, 2), ALL), ((3, 2, 2), [0, 2, 3, 5, 6, 8, 9])]
)
async def test_a_spare_gets_the_share_of_a_lost_bookie(world, parts, quorums, share):
    ledger = await written(world, quorums)
    lost, spare = first_and_spare(world, ledger)
    await take_down(world, parts, lost)

    await parts.repairer.repair(ledger.ledger_id)

    stored, _ = await world.ledgers.get(ledger.ledger_id)
    assert stored.fragments[0].ensemble == (spare, *ledger.fragments[0].ensemble[1:])
    assert sorted(entries_on(world, spare, ledger)) == share


async def test_nothing_is_copied_within_the_grace_period(world, parts):
    ledger = await written(world)
    down, spare = first_and_spare(world, ledger)
    await take_down(world, parts, down, for_s=299)

    assert await parts.repairer.repair(ledger.ledger_id) == ledger
    assert not entries_on(world, spare, ledger)


async def test_a_lost_bookie_that_may_have_the_last_copy_stays_in_the_record(world, parts):
    ledger = await written(world)
    lost, spare = first_and_spare(world, ledger)
    for name in ledger.bookies - {lost}:
        del entries_on(world, name, ledger)[4]
    await take_down(world, parts, lost)

    with pytest.raises(RepairIncomplete, match="entry 4"):
        await parts.repairer.repair(ledger.ledger_id)

    assert (await world.ledgers.get(ledger.ledger_id))[0] == ledger
    assert set(entries_on(world, spare, ledger)) == set(ALL) - {4}


async def test_a_refused_entry_postpones_the_repair(world, parts):
    ledger = await written(world)
    lost, spare = first_and_spare(world, ledger)
    await take_down(world, parts, lost)
    world.bookies[spare].add_status = Status.OVERLOADED

    with pytest.raises(RepairIncomplete, match="OVERLOADED"):
        await parts.repairer.repair(ledger.ledger_id)

    assert (await world.ledgers.get(ledger.ledger_id))[0] == ledger
    world.bookies[spare].add_status = None
    assert spare in (await parts.repairer.repair(ledger.ledger_id)).bookies


async def test_a_repair_waits_for_a_bookie_that_is_briefly_out_of_memory(world, parts):
    ledger = await written(world)
    lost, spare = first_and_spare(world, ledger)
    await take_down(world, parts, lost)
    world.bookies[spare].script.extend([Status.OK, Status.OVERLOADED] * 8)

    assert spare in (await parts.repairer.repair(ledger.ledger_id)).bookies

    assert entries_on(world, spare, ledger) == entries_on(world, lost, ledger)


async def test_a_spare_in_the_rack_of_the_lost_bookie_is_preferred():
    async with cluster(*"abcdefgh") as world:
        parts, ledger = await repair_parts(world), await written(world)
        lost, spare = first_and_spare(world, ledger)
        for one in world.directory.all():
            rack = "left" if one.bookie_id in (lost, spare) else "right"
            await world.repository.update(replace(one, rack=rack))
        await take_down(world, parts, lost)

        assert spare in (await parts.repairer.repair(ledger.ledger_id)).bookies


async def test_a_marked_fragment_is_completed_in_place(world, parts):
    ledger = await written(world)
    late, _ = first_and_spare(world, ledger)
    del entries_on(world, late, ledger)[7]
    await world.ledgers.update(marked_under_replicated(ledger), 1)

    assert await parts.repairer.repair(ledger.ledger_id) == ledger
    assert sorted(entries_on(world, late, ledger)) == ALL


async def test_a_ledger_written_with_too_few_bookies_gets_its_third_copy(world, parts):
    await world.unregister("c")
    await world.unregister("d")
    ledger = await written(world)
    await world.register("c")

    repaired = await parts.repairer.repair(ledger.ledger_id)

    assert (ledger.write_quorum, repaired.write_quorum) == (2, 3)
    assert sorted(entries_on(world, "c", ledger)) == ALL


async def test_an_abandoned_ledger_with_too_few_bookies_is_closed_once_there_is_a_spare(
    world, parts
):
    await world.unregister("c")
    await world.unregister("d")
    ledger = await written(world, close=False)
    assert await parts.repairer.repair(ledger.ledger_id) == ledger

    await world.register("c")
    with pytest.raises(RepairIncomplete, match="owner"):
        await parts.repairer.repair(ledger.ledger_id)
    await parts.clock.sleep(62)
    repaired = await parts.repairer.repair(ledger.ledger_id)

    assert (repaired.last_entry, repaired.write_quorum) == (9, 3)
    assert sorted(entries_on(world, "c", ledger)) == ALL


async def test_a_live_owner_rolls_its_ledger_and_is_not_fenced(world, parts):
    await world.create_topic()
    log, fenced = await world.open_log()
    [position] = await append(log, b"before")
    ledger, _ = await world.ledgers.get(position.ledger_id)
    lost, spare = first_and_spare(world, ledger)
    await take_down(world, parts, lost)

    with pytest.raises(RepairIncomplete, match="owner"):
        await parts.repairer.repair(ledger.ledger_id)
    await eventually(lambda: log.record.ledgers[0].entries == 1)

    assert spare in (await parts.repairer.repair(ledger.ledger_id)).bookies
    await append(log, b"after")
    assert (await read_all(log), fenced) == ([b"before", b"after"], [])
    await log.close()


@pytest.mark.parametrize("state", [LedgerState.OPEN, LedgerState.IN_RECOVERY])
async def test_an_abandoned_ledger_is_recovered_only_after_the_timeout(world, parts, state):
    ledger = await written(world, close=False)
    await world.ledgers.update(replace(ledger, state=state), 0)
    lost, spare = first_and_spare(world, ledger)
    await take_down(world, parts, lost)
    for _ in range(2):
        with pytest.raises(RepairIncomplete, match="owner"):
            await parts.repairer.repair(ledger.ledger_id)
        await parts.clock.sleep(31)

    repaired = await parts.repairer.repair(ledger.ledger_id)

    assert repaired.last_entry == 9 and lost not in repaired.bookies
    assert sorted(entries_on(world, spare, ledger)) == ALL


async def test_copying_keeps_to_its_rate(world):
    parts, ledger = await repair_parts(world, rate_bytes=1000), await written(world)
    await take_down(world, parts, min(ledger.bookies))
    before_s = parts.clock.monotonic_s()

    await parts.repairer.repair(ledger.ledger_id)

    assert parts.clock.monotonic_s() - before_s == pytest.approx(10, abs=0.1)


async def test_many_unreadable_entries_do_not_hide_the_one_behind_them(world, parts):
    ledger = await written(world)
    lost, spare = first_and_spare(world, ledger)
    for name in ledger.bookies:
        world.bookies[name].damaged |= {(ledger.ledger_id, entry) for entry in range(9)}
    await take_down(world, parts, lost)

    with pytest.raises(RepairIncomplete, match="entry 0"):
        await parts.repairer.repair(ledger.ledger_id)

    assert list(entries_on(world, spare, ledger)) == [9]


@pytest.mark.parametrize("pick", [min, max])
async def test_a_spare_that_fails_is_passed_over(world, parts, pick):
    ledger = await written(world, (2, 2, 2))
    lost, failing = min(ledger.bookies), pick(set(world.names) - ledger.bookies)
    await take_down(world, parts, lost)
    world.bookies[failing].down = True
    with suppress(RepairIncomplete):
        await parts.repairer.repair(ledger.ledger_id)

    assert not {lost, failing} & (await parts.repairer.repair(ledger.ledger_id)).bookies


async def test_no_recovery_begins_that_could_not_end(world):
    parts = await repair_parts(world, close_timeout_s=0)
    ledger = await written(world, close=False)
    for name in sorted(ledger.bookies)[:2]:
        await take_down(world, parts, name)

    with pytest.raises(RepairIncomplete, match="too many of its bookies"):
        await parts.repairer.repair(ledger.ledger_id)

    assert (await world.ledgers.get(ledger.ledger_id))[0].state is LedgerState.OPEN
