"""The jobs of one bookie's repair, one turn at a time. The bookie is "a"."""

import random

import pytest

from bookie.compaction import Compactor
from bookie.log_files import file_name
from bookie.record import COMMIT_HEADER_BYTES
from bookie.repair.auditor import Auditor, auditor_of
from bookie.repair.limbo import LimboRepair
from bookie.repair.rejoining import Rejoining
from bookie.repair.scrubber import POSITION_NAME, Scrubber
from bookie.repair.status import RepairStatus
from ledger.repair.copying import RepairIncomplete
from metadata.paths import LEDGERS
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import UnclaimedLedgers
from serverlib.background_work import BackgroundWork
from tests.bookie.harness import harness, request
from tests.ledger.cluster import cluster
from tests.ledger.repairing import entries_on, repair_parts, written


@pytest.fixture
async def world():
    async with cluster("a", "b", "c") as made:
        yield made


@pytest.fixture
async def parts(world):
    return await repair_parts(world)


@pytest.fixture
async def bookie():
    async with harness() as made:
        yield made


async def in_limbo(bookie, parts):
    states = bookie.storage.states
    await states.enter_limbo("lost")
    await states.bound_limbo(await parts.records.allocate())
    return states, LimboRepair("a", states, parts, BackgroundWork(parts.clock))


async def test_an_audit_removes_the_folder_of_deleted_ledgers(world, parts):
    old = await written(world)
    await parts.records.skip_to(1 << 24)
    await written(world)
    await parts.records.delete(old.ledger_id)

    for name in "abc":
        await Auditor(name, parts, RepairStatus(), BackgroundWork(parts.clock)).run_once()

    assert await world.session.children(LEDGERS) == ["0000000001"]


async def test_an_entry_without_a_copy_keeps_the_limbo_until_it_is_given_up(world, parts, bookie):
    ledger = await written(world)
    for name in "abc":
        del entries_on(world, name, ledger)[4]
    states, repair = await in_limbo(bookie, parts)

    await repair.run_once()
    assert states.node_state.in_limbo
    await states.accept_loss("all copies lost", ledger.ledger_id)
    await parts.clock.sleep(60)
    await repair.run_once()

    assert not states.node_state.in_limbo


async def test_after_restored_metadata_limbo_waits_for_every_report(world, parts, bookie):
    await Restorations(world.session).note(0, 9, 1)
    await bookie.add(request(0, ledger=7))
    states, repair = await in_limbo(bookie, parts)

    for name in "abc":
        with pytest.raises(RepairIncomplete, match=f"bookie {name} has not reported"):
            await repair.run_once()
        await Rejoining(name, bookie.storage, parts).report_unclaimed()
    with pytest.raises(RepairIncomplete, match="ledgers have no metadata"):
        await repair.run_once()
    await UnclaimedLedgers(world.session).drop(7)
    await repair.run_once()

    assert not states.node_state.in_limbo


async def test_a_returning_bookie_fetches_the_end_of_an_unmarked_ledger(world, parts, bookie):
    ledger = await written(world)
    for entry in (7, 8, 9):
        del entries_on(world, "a", ledger)[entry]
    await bookie.fill(7, ledger=ledger.ledger_id)
    await bookie.indexed()

    await Rejoining("a", bookie.storage, parts).catch_up()

    assert len(entries_on(world, "a", ledger)) == 10


@pytest.mark.parametrize("closed_by_writer", [True, False])
async def test_an_audit_restores_what_a_running_bookie_missed_before_the_close(
    world, parts, closed_by_writer
):
    """A recovery adds entry 9 again, which hides the gap from a look at the end."""
    ledger = await written(world, close=closed_by_writer)
    for entry in (7, 8, 9):
        del entries_on(world, "a", ledger)[entry]
    await world.store.recover(ledger.ledger_id)

    await Auditor(
        auditor_of(ledger.ledger_id, parts.roster.now()),
        parts,
        RepairStatus(),
        BackgroundWork(parts.clock),
    ).run_once()

    assert len(entries_on(world, "a", ledger)) == 10


async def test_a_scrub_resumes_where_the_last_process_stopped(world, parts, bookie):
    ledgers = [await written(world), await written(world)]
    for ledger in ledgers:
        del entries_on(world, "a", ledger)[4]
    position = b'{"v":1,"started_ms":1,"next_ledger":%d}' % ledgers[1].ledger_id
    await bookie.disk.replace(POSITION_NAME, position)

    await Scrubber("a", bookie.storage, None, parts, RepairStatus()).run_once()

    assert [len(entries_on(world, "a", ledger)) for ledger in ledgers] == [9, 10]


async def test_compaction_keeps_entries_that_new_damage_hides_in_a_repaired_file(bookie):
    for first in (0, 5, 10):
        await bookie.fill(5, first=first)
    await bookie.indexed()
    old, new = (bookie.index.locate(7, entry, 1, 0)[0] for entry in (0, 5))
    name, in_header = file_name(old.file_id), 1 - COMMIT_HEADER_BYTES
    await bookie.crash(kept_batches=-1, damage=lambda disk: disk.rot(name, old.offset + in_header))
    for entry in range(5):
        await bookie.add(request(entry, lac=entry - 1, recovery=True))
    await bookie.storage.states.end_limbo()
    await bookie.indexed()
    bookie.disk.rot(name, new.offset + in_header)

    await Compactor(bookie.storage, random.Random(1)).compact()

    assert len(await bookie.bodies(0, 15)) == 15


async def test_an_index_from_before_a_compaction_denies_nothing(bookie):
    old_index = bookie.index.crash(0)
    await bookie.fill(5)
    compactor = Compactor(bookie.storage, random.Random(1))
    assert await compactor.rewrite(bookie.storage.log.active_file_id)

    bookie.index = old_index
    await bookie.crash()

    assert len(await bookie.bodies(0, 5)) == 5
