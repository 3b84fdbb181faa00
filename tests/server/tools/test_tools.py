"""The findings of fsck, health and decommission, on in-memory bookies."""

from dataclasses import replace

import pytest

from ledger.repair.copying import RepairIncomplete
from magnetar.errors import NotEnoughBookies, NotFound
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.cluster import initialize_cluster
from metadata.ledgers import LedgerState
from metadata.restorations import Restorations
from metadata.topics import TopicRecord
from metadata.unclaimed_ledgers import UnclaimedLedgers
from server.tools.decommission import decommission
from server.tools.fsck import Finding, fsck
from server.tools.health import health
from server.tools.ledgers import inspect
from tests.ledger.cluster import TOPIC, cluster
from tests.ledger.repairing import entries_on, repair_parts, take_down, written


@pytest.fixture
async def world():
    async with cluster("a", "b", "c") as made:
        await initialize_cluster(made.session, random_bytes=bytes, clock=SystemClock())
        yield made


@pytest.fixture
async def parts(world):
    return await repair_parts(world)


@pytest.mark.parametrize("close", [True, False])
async def test_fsck_names_a_missing_entry_and_repairs_it_only_on_request(world, parts, close):
    ledger = await written(world, close=close)
    await world.topics.create(TopicRecord(TOPIC, state_ledgers=(ledger.ledger_id,)))
    del entries_on(world, "b", ledger)[3]

    found, repaired = await fsck(parts), await fsck(parts, repair=True)

    assert found.findings == [Finding(ledger.ledger_id, "bookie b lacks entry 3", TOPIC)]
    assert (found.intact_copies, found.copies) == (2, 3)
    assert (repaired.intact_copies, repaired.repaired_ledgers, repaired.findings) == (3, 1, [])


async def test_fsck_waits_for_the_copies_that_a_writer_has_collected(world, parts, monkeypatch):
    ledger = await written(world, close=False)
    await world.topics.create(TopicRecord(TOPIC, state_ledgers=(ledger.ledger_id,)))
    entries = entries_on(world, "b", ledger)
    collected = {3: entries.pop(3)}

    async def sleep(_seconds) -> None:
        entries.update(collected)

    monkeypatch.setattr(parts.clock, "sleep", sleep)

    assert not (await fsck(parts)).findings


async def test_fsck_finds_ledgers_with_two_topics_no_topic_or_no_record(world, parts):
    shared, orphan, _just_created = [await written(world) for _ in range(3)]
    await world.ledgers.update(replace(orphan, created_ms=1), 1)
    await world.topics.create(TopicRecord(TOPIC, state_ledgers=(shared.ledger_id, 77)))
    await world.topics.create(
        TopicRecord(f"{TOPIC}2", state_ledgers=(shared.ledger_id,), doomed_ledgers=(78,))
    )

    assert {one.ledger_id: one.problem for one in (await fsck(parts)).findings} == {
        shared.ledger_id: f"it also belongs to {TOPIC}",
        orphan.ledger_id: "no topic uses it; --repair deletes it if it is empty",
        77: "its record does not exist",
    }


async def test_health_distinguishes_unreadable_ledgers_from_those_with_too_few_copies(world, parts):
    await written(world)
    await written(world, (3, 2, 2))
    await take_down(world, parts, "a")
    await take_down(world, parts, "b")

    assert [one.problem for one in (await health(parts)).problems] == [
        "no broker runs",
        "ledgers with entries on no running bookie: 1",
        "ledgers with too few copies: 1",
        "bookie a is down",
        "bookie b is down",
    ]


@pytest.mark.parametrize(
    ("name", "error", "text"),
    [("a", NotEnoughBookies, "need 3 bookies .* only 2"), ("z", NotFound, "has a, b, c")],
)
async def test_an_impossible_decommission_changes_nothing(world, parts, name, error, text):
    await written(world)

    with pytest.raises(error, match=text):
        await decommission(parts, name, print)

    assert await world.repository.leaving() == ()


async def test_a_bookie_is_not_forgotten_while_a_ledger_that_left_it_lacks_copies(world, parts):
    ledger = await written(world, (1, 1, 1))
    [leaving] = ledger.bookies
    await parts.bookies.begin_leaving(leaving)
    await parts.roster.refresh()
    [spare] = (await parts.repairer.repair(ledger.ledger_id)).bookies
    entries_on(world, spare, ledger).clear()
    await take_down(world, parts, leaving)

    assert not (await decommission(parts, leaving, print)).removed
    assert leaving in await parts.bookies.known()


async def test_after_restored_metadata_a_bookie_stays_until_all_ledgers_are_settled(world, parts):
    await take_down(world, parts, "c")
    ledger = await written(world, (2, 2, 2), close=False)
    end = (await Restorations(world.session).note(5, 9, 1)).end
    unclaimed = UnclaimedLedgers(world.session)
    await unclaimed.report(7)
    for name in "ab":
        await unclaimed.finish_reporting(name, end)

    with pytest.raises(RepairIncomplete, match="ledgers have no metadata"):
        await decommission(parts, "c", print)
    await unclaimed.drop(7)

    assert (await decommission(parts, "c", lambda _: None)).removed
    assert (await world.ledgers.get(ledger.ledger_id))[0].state is LedgerState.CLOSED


async def test_a_decommission_outlasts_a_recovery_that_may_have_chosen_the_bookie(world, parts):
    await take_down(world, parts, "c")
    ledger = await written(world, (2, 2, 2), close=False)
    _, version = await world.ledgers.get(ledger.ledger_id)
    await world.ledgers.update(replace(ledger, state=LedgerState.IN_RECOVERY), version)

    await decommission(parts, "c", lambda _: None)

    assert (await world.ledgers.get(ledger.ledger_id))[0].state is LedgerState.CLOSED


async def test_a_decommission_names_the_topic_whose_only_copy_is_lost(world, parts):
    ledger = await written(world, (1, 1, 1))
    await world.topics.create(TopicRecord(TOPIC, state_ledgers=(ledger.ledger_id,)))
    [lost] = ledger.bookies
    await take_down(world, parts, lost)

    def interrupt(progress):
        raise InterruptedError(progress.waiting)

    with pytest.raises(InterruptedError, match=f"bookie: 1; start {lost}, .*--force`: {TOPIC}$"):
        await decommission(parts, lost, interrupt)


async def test_health_names_a_broker_that_cannot_connect_to_running_bookies(world, parts):
    await BrokerRepository(world.session).register(
        BrokerRegistration("b1", "1", Address("b1", 1), unreachable_bookies=("a", "b", "gone"))
    )

    assert [one.problem for one in (await health(parts)).problems] == [
        "broker b1 cannot connect to these bookies: a, b"
    ]


async def test_health_blames_a_bookie_that_no_broker_can_connect_to(world, parts):
    for name, unreachable in (("b1", ("a", "b")), ("b2", ("a",))):
        await BrokerRepository(world.session).register(
            BrokerRegistration(name, "1", Address(name, 1), unreachable_bookies=unreachable)
        )

    assert [one.problem for one in (await health(parts)).problems] == [
        "bookie a does not respond to any broker",
        "broker b1 cannot connect to these bookies: b",
    ]


async def test_inspect_counts_the_last_entry_of_an_open_ledger(world, parts):
    ledger = await written(world, close=False)

    assert (await inspect(parts, ledger.ledger_id)).entries == len(entries_on(world, "a", ledger))
