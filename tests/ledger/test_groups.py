"""What reaches a log together is one add per bookie, and each entry keeps its id (R22)."""

import asyncio
from types import SimpleNamespace

import pytest

from ledger.entry_group import MAX_GROUP_BYTES, MAX_GROUP_ENTRIES, encode_group, group_count
from ledger.managed_log import LogPolicy
from ledger.quorum import Quorums
from magnetar.errors import InvalidFrame, LedgerFenced
from tests.ledger.cluster import Results, append, cluster, read_all
from tests.support.waiting import eventually

BODIES = [b"%d" % number for number in range(10)]


@pytest.fixture
async def made():
    async with cluster("k1", "k2", "k3") as one:
        await one.create_topic()
        yield one


def counts(made, bookie: str = "k1") -> list[int]:
    return [add.count for name, add in made.bookies.adds if name == bookie]


async def test_entries_of_one_turn_are_one_add(made) -> None:
    log, _ = await made.open_log()
    await append(log, b"first")

    places = await append(log, *BODIES)
    results = Results()
    for one in BODIES:
        log.state.append(one, results)
    await results.wait(10)

    assert counts(made) == [1, 10, 10]
    assert [one.entry_id for one in places] == [*range(1, 11)]
    assert log.size_bytes == 15
    assert await read_all(log) == [b"first", *BODIES]


async def test_entries_wait_only_while_a_request_is_in_flight_and_their_group_is_not_full(
    made, monkeypatch
) -> None:
    monkeypatch.setattr("ledger.outbox.OVERDUE_S", 3_600)
    monkeypatch.setattr("ledger.outbox.ROUND_TRIP_PER_REQUEST_S", 3_600)
    log, _ = await made.open_log()
    await append(log, b"first")
    made.bookies["k1"].held = made.bookies["k2"].held = True
    results = Results()
    for one in BODIES:
        log.append(one, results)
        await asyncio.sleep(0)
    assert counts(made) == [1, 1]

    log.append(bytes(MAX_GROUP_BYTES), results)
    await asyncio.sleep(0)
    assert counts(made)[-2:] == [9, 1]
    for _ in range(MAX_GROUP_ENTRIES + 1):
        log.append(b"", results)
    made.bookies["k1"].release()

    await results.wait(12 + MAX_GROUP_ENTRIES)
    assert counts(made)[-2:] == [MAX_GROUP_ENTRIES, 1]
    assert results.all == sorted(results.all)


async def test_entries_with_one_callback_share_its_call_within_a_ledger(made) -> None:
    log, _ = await made.open_log(policy=LogPolicy(Quorums(3, 3, 2), max_ledger_entries=8))
    await append(log, b"first")
    calls = []

    def stored(appends, last) -> None:
        calls.append((last.entry_id, [one.body for one in appends], log.last_confirmed.entry_id))

    for body in BODIES:
        if body == BODIES[3]:
            log.append(body, lambda place: stored([], place))
        else:
            log.submit(SimpleNamespace(body=body, on_done=stored))
    await eventually(lambda: len(calls) == 4)

    assert calls == [(3, BODIES[:3], 3), (4, [], 4), (7, BODIES[4:7], 7), (2, BODIES[7:], 2)]
    assert await read_all(log) == [b"first", *BODIES]


@pytest.mark.parametrize("limit", [{"max_ledger_entries": 4}, {"max_ledger_bytes": 4}])
async def test_a_group_ends_with_its_ledger(made, limit) -> None:
    log, _ = await made.open_log(policy=LogPolicy(Quorums(3, 3, 2), **limit))

    places = await append(log, *BODIES)

    assert [one.entry_id for one in places] == [0, 1, 2, 3, 0, 1, 2, 3, 0, 1]
    assert counts(made) == [4, 4, 2]


async def test_a_roll_includes_the_entries_that_wait_for_their_group(made) -> None:
    log, _ = await made.open_log()
    await append(log, b"first")
    log.append(b"second", Results())

    await log.roll()

    assert [one.entries for one in log.record.ledgers] == [2]


async def test_a_replacement_gets_the_whole_group_and_a_new_owner_its_entries(made) -> None:
    log, _ = await made.open_log()
    await append(log, b"first")
    made.bookies.bookies["k4"] = type(made.bookies["k1"])()
    await made.register("k4")
    made.bookies["k1"].down = made.bookies["k2"].held = True

    await append(log, *BODIES)
    made.bookies["k2"].release()
    successor, _ = await made.open_log("b2")

    assert counts(made, "k4")[0] == 10
    assert await read_all(successor) == [b"first", *BODIES]


async def test_a_callback_that_fences_the_log_fails_the_later_entries_in_order(made) -> None:
    log, _ = await made.open_log()
    await append(log, b"first")
    got = []

    def done(number: int, result) -> None:
        got.append((number, isinstance(result, LedgerFenced)))
        if number == 1:
            log.abandon("a test")

    for number in range(6):
        log.append(b"x", lambda result, number=number: done(number, result))
        if number == 3:
            await asyncio.sleep(0)
    await eventually(lambda: len(got) >= 6)

    assert got == [(number, number > 1) for number in range(6)]


@pytest.mark.parametrize(
    "body",
    [b"", encode_group([b"one"]), encode_group(BODIES)[:-1], encode_group(BODIES) + b"x", b"\0\2"],
)
def test_a_malformed_group_is_refused(body) -> None:
    with pytest.raises(InvalidFrame, match="invalid group"):
        group_count(body)


async def test_a_callback_that_raises_fences_the_log_and_fails_the_rest_of_its_group(made) -> None:
    log, _ = await made.open_log()
    await append(log, b"first")
    loop, results, raised = asyncio.get_running_loop(), Results(), []
    before = loop.get_exception_handler()
    loop.set_exception_handler(lambda _loop, context: raised.append(context["exception"]))

    log.append(b"raises", lambda _result: 1 / 0)
    log.append(b"same group", results)
    await eventually(lambda: raised)
    loop.set_exception_handler(before)
    log.append(b"next group", results)
    await results.wait(1)

    assert isinstance(results.all[0], LedgerFenced), "it got the position of another entry"
    await results.wait(2)
    assert len(results.errors) == 2
    assert [type(one) for one in raised] == [ZeroDivisionError]


@pytest.mark.parametrize("turns", range(0, 24, 3))
async def test_a_close_during_rollovers_stores_each_entry_once_and_in_order(made, turns) -> None:
    log, _ = await made.open_log(policy=LogPolicy(Quorums(3, 3, 2), max_ledger_entries=4))
    await append(log, b"first")
    results = Results()
    for one in BODIES:
        log.append(one, results)
    for _ in range(turns):
        await asyncio.sleep(0)

    await log.close()

    assert len(results.all) == 10
    assert not results.errors
    assert results.all == sorted(set(results.all))
    successor, _ = await made.open_log("b2")
    assert await read_all(successor) == [b"first", *BODIES]
