"""A busy log creates its next ledger early, lists it late, and deletes it if it stays unused."""

from dataclasses import replace

import pytest

from ledger.chain import BUSY_ENTRIES
from ledger.managed_log import LogPolicy
from ledger.quorum import Quorums
from metadata.ledgers import LedgerState
from metadata.restorations import Restorations
from tests.ledger.cluster import TOPIC, append, cluster, read_all
from tests.support.waiting import eventually

ENTRIES = 10
POLICY = LogPolicy(Quorums(3, 3, 2), max_ledger_entries=ENTRIES)


@pytest.fixture
async def ground(monkeypatch):
    monkeypatch.setattr("ledger.chain.CREATED_EARLY_S", 3_600)
    monkeypatch.setattr("ledger.next_ledger.KEPT_S", 3_600)
    async with cluster("a", "b", "c", "d") as made:
        await made.create_topic()
        yield made


async def unlisted(ground):
    record, _ = await ground.topics.get(TOPIC)
    return [one async for one in ground.ledgers.list() if one not in record.every_ledger]


async def nearly_full(ground, store=None):
    log, _ = await ground.open_log(policy=POLICY, store=store)
    for number in range(BUSY_ENTRIES):
        await append(log, b"%d" % number)
    (early,) = await eventually(lambda: unlisted(ground))
    return log, early


async def roll_over(log):
    return (await append(log, *[b"more"] * (ENTRIES - BUSY_ENTRIES), b"next"))[-1].ledger_id


async def is_gone(ground, ledger_id):
    return not await ground.ledgers.exists(ledger_id)


async def test_it_is_listed_only_after_its_predecessor_is_closed(ground, monkeypatch):
    log, early = await nearly_full(ground)
    first = log.record.ledgers[0].ledger_id
    update = ground.topics.update
    states = []

    async def observed(record, version):
        if record.ledger(early) is not None:
            states.append((await ground.ledgers.get(first))[0].state)
        return await update(record, version)

    monkeypatch.setattr(ground.topics, "update", observed)

    assert await roll_over(log) == early
    assert states == [LedgerState.CLOSED]
    await log.close()
    assert not await unlisted(ground)
    assert len(await read_all((await ground.open_log("b2"))[0])) == ENTRIES + 1


async def test_a_ledger_that_is_far_from_full_gets_no_successor(ground, monkeypatch):
    monkeypatch.setattr("ledger.chain.CREATED_EARLY_S", 2)
    log, _ = await ground.open_log()

    await append(log, *[b"order"] * 100)

    assert await ground.ledgers.next_id() == log.record.last_ledger_id + 1


async def test_it_is_deleted_when_the_topic_becomes_quiet(ground, monkeypatch):
    monkeypatch.setattr("ledger.next_ledger.KEPT_S", 0)
    log, _ = await ground.open_log(policy=POLICY)
    await append(log, *[b"order"] * BUSY_ENTRIES)
    early = log.record.last_ledger_id + 1

    await eventually(ground.ledgers.next_id, early + 1)
    await eventually(lambda: log._chain._next.has_ended)

    assert await is_gone(ground, early)
    assert await roll_over(log) > early


@pytest.mark.parametrize("end", ["close", "abandon", "takeover"])
async def test_it_is_deleted_when_the_owner_lets_go(ground, end):
    log, early = await nearly_full(ground)

    if end == "close":
        await log.close()
        assert await is_gone(ground, early)
    elif end == "abandon":
        log.abandon("the session has ended")
    else:
        successor, _ = await ground.open_log("b2", POLICY)
        assert (await append(successor, b"new"))[0].ledger_id > early
        log.append(b"late", lambda _: None)

    await eventually(lambda: is_gone(ground, early))


@pytest.mark.parametrize("change", ["quorums", "bookie", "connection"])
async def test_it_is_replaced_if_a_new_ledger_would_be_different(ground, change):
    store = ground.new_store()
    log, early = await nearly_full(ground, store)

    if change == "quorums":
        log.policy = replace(POLICY, quorums=Quorums(4, 4, 3))
    elif change == "bookie":
        await ground.unregister((await ground.ledgers.get(early))[0].fragments[0].ensemble[0])
    else:
        store.fresh_ids.connection += 1

    assert await roll_over(log) > early
    await eventually(lambda: is_gone(ground, early))


async def test_another_ledger_that_got_its_id_after_a_restore_is_not_deleted(ground):
    log, early = await nearly_full(ground)
    metadata, version = await ground.ledgers.get(early)
    await ground.ledgers.update(replace(metadata, created_ms=metadata.created_ms + 1), version)

    await log.close()

    assert not await is_gone(ground, early)


async def test_it_gets_no_entry_if_a_restore_was_recorded_after_its_creation(ground):
    log, early = await nearly_full(ground)
    log._restored_below = 0
    await Restorations(ground.session).note(early + 1, early + 1, 1)

    with pytest.raises(AssertionError, match="a restore was noticed"):
        await roll_over(log)


async def test_a_reserved_id_is_not_used_when_it_is_old(ground):
    reserved = await ground.store.reserve_id(POLICY.quorums)

    writer = await ground.store.create(POLICY.quorums, reserved=reserved._replace(expires_s=0))

    assert writer.ledger_id > reserved.ledger_id
