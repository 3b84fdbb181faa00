"""Writes spread evenly over the bookies, also over those that join later."""

from collections import Counter

import pytest

from ledger import driver
from ledger.chain import BUSY_ADDS
from ledger.managed_log import ManagedLog
from ledger.quorum import Quorums
from metadata.ledgers import STATE_PROPERTIES
from tests.ledger.cluster import Cluster, append, cluster, read_all

BOOKIES = ("k1", "k2", "k3", "k4", "k5", "k6")


async def log_opened_without(made: Cluster, *absent: str) -> ManagedLog:
    for name in absent:
        await made.unregister(name)
    await made.create_topic()
    log, _ = await made.open_log()
    await append(log, b"first")
    return log


async def keep_busy(log: ManagedLog) -> list[bytes]:
    bodies = [b"%d" % number for number in range(3 * BUSY_ADDS)]
    for body in bodies:
        await append(log, body)
    return bodies


async def test_a_busy_ledger_is_rolled_over_once_when_bookies_join(monkeypatch) -> None:
    monkeypatch.setattr(driver, "SPREAD_INTERVAL_S", 0)
    async with cluster(*BOOKIES) as made:
        log = await log_opened_without(made, "k2", "k4", "k6")
        for name in ("k2", "k4", "k6"):
            await made.register(name)

        bodies = await keep_busy(log)

        old, new = [(await made.ledgers.get(info.ledger_id))[0] for info in log.record.ledgers]
        assert (old.bookies, old.last_entry) == ({"k1", "k3", "k5"}, BUSY_ADDS)
        assert new.bookies - old.bookies
        assert await read_all(log) == [b"first", *bodies]


async def test_the_restart_of_a_bookie_causes_no_rollover() -> None:
    async with cluster(*BOOKIES) as made:
        log = await log_opened_without(made)
        await made.unregister("k1")
        await made.register("k1", incarnation="2")

        await keep_busy(log)

        assert len(log.record.ledgers) == 1


async def test_rollovers_for_new_bookies_are_paced(monkeypatch) -> None:
    monkeypatch.setattr(driver, "SPREAD_INTERVAL_S", 3_600)
    async with cluster(*BOOKIES) as made:
        log = await log_opened_without(made, "k5", "k6")

        for name in ("k5", "k6"):
            await made.register(name)
            await keep_busy(log)

        assert len(log.record.ledgers) == 2


@pytest.mark.parametrize("in_between", ["state ledger", "reserved id"])
async def test_ledgers_of_messages_are_placed_evenly(in_between: str) -> None:
    copies = Counter()
    async with cluster(*BOOKIES) as made:
        for _ in BOOKIES:
            if in_between == "state ledger":
                await (await made.store.create(Quorums(), STATE_PROPERTIES)).close()
            else:
                await made.store.reserve_id(Quorums())
            writer = await made.store.create(Quorums())
            copies.update(writer.metadata.bookies)
            await writer.close()

    assert copies == dict.fromkeys(BOOKIES, 3)
