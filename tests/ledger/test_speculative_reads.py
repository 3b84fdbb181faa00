"""Readers leave a slow bookie, return to it, and add little load. Time is virtual."""

import asyncio
from collections import Counter
from itertools import islice
from random import Random

import pytest

from ledger.limits import LedgerLimits
from ledger.quorum import Quorums
from ledger.range_reader import RangeReader
from ledger.wire import ReadReply, Status
from tests.ledger.cores import metadata, stored
from tests.ledger.virtual_time import in_virtual_time
from tests.sim.clock import SimClock
from tests.sim.loop import RunQueue

PLAIN = metadata(*"abc")
STRIPED = metadata(*"abcdef", sizes=Quorums(6, 3, 2))
FAST_S = 0.004


class TimedBookies:
    """Bookies that have every entry, and a reader of them."""

    def __init__(self, ledger=PLAIN) -> None:
        self.ledger = ledger
        self.loop = asyncio.get_running_loop()
        self.latency_s = lambda _bookie: FAST_S
        self.requests = Counter()
        self.reader = RangeReader(self, SimClock(self.loop), LedgerLimits())

    async def read(self, bookie, request) -> ReadReply:
        self.requests[bookie] += 1
        await asyncio.sleep(self.latency_s(bookie))
        entry_ids = islice(request.entry_ids(), request.max_bytes)
        return ReadReply(Status.OK, tuple(map(stored, entry_ids)))

    async def drain_s(self, reads: int, readers: int = 1) -> float:
        async def drain(first: int) -> None:
            last = first + 13 * reads - 1
            while first <= last:
                first += len(await self.reader.read(self.ledger, first, last, 13, 100))

        self.requests.clear()
        began_s = self.loop.time()
        await asyncio.gather(*map(drain, range(readers)))
        return self.loop.time() - began_s


@pytest.mark.parametrize("ledger", [PLAIN, STRIPED], ids=["plain", "striped"])
@pytest.mark.parametrize("slow_s", [0.1, 5])
@in_virtual_time
async def test_one_slow_bookie_hardly_delays_a_backlog(ledger, slow_s) -> None:
    bookies = TimedBookies(ledger)
    healthy_s = await bookies.drain_s(reads=100)

    bookies.latency_s = lambda bookie: slow_s if bookie == "c" else FAST_S

    assert await bookies.drain_s(reads=100) < 1.1 * healthy_s


@in_virtual_time
async def test_all_reads_that_wait_for_a_frozen_bookie_leave_it() -> None:
    bookies = TimedBookies()
    bookies.latency_s = lambda bookie: 5 if bookie == "c" else FAST_S

    assert await bookies.drain_s(reads=1, readers=100) < 0.1


@in_virtual_time
async def test_a_bookie_that_recovers_gets_its_share_again() -> None:
    bookies = TimedBookies()
    bookies.latency_s = lambda bookie: 1 if bookie == "c" else 0.1
    await bookies.drain_s(reads=600)
    assert bookies.requests["c"] < 15

    bookies.latency_s = lambda _bookie: 0.1
    await asyncio.sleep(8)
    await bookies.drain_s(reads=30)

    assert bookies.requests == dict.fromkeys("abc", 10)


@pytest.mark.parametrize("readers", [1, 50])
@pytest.mark.parametrize("varies", [False, True])
@in_virtual_time
async def test_slow_bookies_get_few_extra_reads_if_all_are_slow(readers, varies) -> None:
    bookies = TimedBookies()
    chance = Random(1)
    await bookies.drain_s(reads=30)

    bookies.latency_s = lambda _bookie: chance.expovariate(5) if varies else 0.2
    await bookies.drain_s(reads=500 // readers, readers=readers)

    assert bookies.requests.total() < 1.2 * 500
    assert max(bookies.requests.values()) < 0.6 * 500


@in_virtual_time
async def test_a_stalled_reader_does_not_blame_the_bookie() -> None:
    bookies = TimedBookies()
    process = RunQueue("reader")
    reading = bookies.loop.spawn(process, bookies.drain_s(reads=1))
    await asyncio.sleep(FAST_S / 2)

    bookies.loop.pause(process)
    await asyncio.sleep(1)
    bookies.loop.resume(process)
    await reading

    assert bookies.requests.total() == 1


@in_virtual_time
async def test_a_cancelled_read_leaves_no_task_and_sends_no_more() -> None:
    bookies = TimedBookies()
    bookies.latency_s = lambda _bookie: 5
    reading = asyncio.create_task(bookies.drain_s(reads=1))
    await asyncio.sleep(FAST_S)

    reading.cancel()
    await asyncio.sleep(1)

    assert bookies.requests.total() == 1
    assert asyncio.all_tasks() == {asyncio.current_task()}
