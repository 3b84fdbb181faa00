"""The copies beyond the ack quorum are collected, and delay nobody (R26, R27). Time is virtual."""

import asyncio
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

import pytest

from ledger.bookie_link import REQUEST_ADDS, REQUEST_BYTES
from ledger.copy_sender import MIN_PATIENCE_S
from ledger.driver import LedgerStore
from ledger.limits import LedgerLimits
from ledger.quorum import Quorums
from ledger.wire import Status
from tests.ledger.cluster import Results, cluster
from tests.ledger.virtual_time import in_virtual_time
from tests.sim.clock import SimClock
from tests.support.waiting import eventually

NAMES = ("k1", "k2", "k3")
FAST_S = 0.0005
FROZEN_S = 3_600
THREE = Quorums(3, 3, 2)
LIMITS = LedgerLimits()
COLLECT_S = LIMITS.collect_s


class TimedBookies:
    """One ledger on bookies that reply in order, after their latency. At first, k3 is slowest."""

    def __init__(self, made, limits: LedgerLimits) -> None:
        self.made = made
        self.loop = asyncio.get_running_loop()
        self.latency_s = defaultdict(lambda: FAST_S, k3=1.2 * FAST_S)
        self.requests = Counter()
        self.sent = defaultdict(list)
        """The entries that each bookie was sent, in order."""
        self._done_s = defaultdict(float)
        self._store_all = made.bookies.add_all
        made.bookies.add_all = self._add_all
        self.store = LedgerStore(
            made.ledgers, made.directory, made.bookies, SimClock(self.loop), Random(1), limits
        )

    def _add_all(self, bookie, lists) -> None:
        self.requests[bookie] += 1
        self.sent[bookie] += [add.entry_id for adds, _ in lists for add in adds.requests]
        done_s = max(self._done_s[bookie] + 1e-6, self.loop.time() + self.latency_s[bookie])
        self._done_s[bookie] = done_s
        self.loop.call_at(done_s, self._store_all, bookie, lists)

    async def add(self, count: int = 1, body: bytes = b"x") -> list[float]:
        """Add an entry every millisecond, one at a time, and return the latency of each."""
        latencies_s = []
        for number in range(count):
            if number:
                await asyncio.sleep(max(0.001 - latencies_s[-1], 0))
            began_s = self.loop.time()
            await self.writer.add(body)
            latencies_s.append(self.loop.time() - began_s)
        return latencies_s

    def lacks(self, bookie: str) -> int:
        return self.writer.last_add_pushed + 1 - len(self.sent[bookie])


@asynccontextmanager
async def writing(quorums=THREE, racks=("", "", ""), limits=LIMITS):
    """Yield bookies whose latencies are known, with one entry collected if any can be."""
    async with cluster(*NAMES) as made:
        for known, rack in zip(made.directory.all(), racks, strict=True):
            await made.repository.register(replace(known, rack=rack))
        await eventually(lambda: tuple(one.rack for one in made.directory.all()) == racks)
        bookies = TimedBookies(made, limits)
        bookies.writer = await bookies.store.create(quorums)
        for _ in range(2):
            await asyncio.sleep(2 * COLLECT_S)
            await bookies.add()
        await bookies.add()
        bookies.requests.clear()
        yield bookies


def count_slow(latencies_s: list[float]) -> int:
    return sum(one > 2 * FAST_S for one in latencies_s)


@in_virtual_time
async def test_the_slowest_bookie_gets_every_entry_in_few_requests() -> None:
    async with writing() as bookies:
        latencies_s = await bookies.add(100)
        await asyncio.sleep(COLLECT_S)

        assert not count_slow(latencies_s)
        assert bookies.requests["k1"] == bookies.requests["k2"] == 100
        assert bookies.requests["k3"] <= 11
        assert not bookies.lacks("k3")


@in_virtual_time
async def test_a_lone_entry_goes_to_all_bookies_at_once() -> None:
    async with writing() as bookies:
        await asyncio.sleep(3 * COLLECT_S)

        await bookies.add()

        assert not bookies.lacks("k3")


@in_virtual_time
async def test_nothing_is_collected_if_the_ack_quorum_needs_every_copy() -> None:
    async with writing(Quorums(3, 3, 3)) as bookies:
        await bookies.add(20)

        assert bookies.requests == dict.fromkeys(NAMES, 20)


@in_virtual_time
async def test_R26_a_collected_copy_does_not_count_for_the_ack_quorum() -> None:
    async with writing() as bookies:
        bookies.latency_s.update(k2=FROZEN_S, k3=FROZEN_S)
        results = Results()

        bookies.writer.add_nowait(b"x", results)
        await asyncio.sleep(1)

        assert not results.all


@pytest.mark.parametrize("slow_s", [0.002, 0.005, 0.05, FROZEN_S])
@in_virtual_time
async def test_a_slow_bookie_leaves_the_ack_quorum_at_once_and_stays_out(slow_s) -> None:
    async with writing() as bookies:
        bookies.latency_s["k1"] = slow_s

        latencies_s = await bookies.add(300)

        assert 1 <= count_slow(latencies_s) <= 2
        assert max(latencies_s) <= MIN_PATIENCE_S + 2 * FAST_S
        assert bookies.requests["k1"] < 40


@in_virtual_time
async def test_a_bookie_that_stalls_now_and_then_stays_out() -> None:
    async with writing() as bookies:
        latencies_s = []
        for _ in range(5):
            bookies.latency_s["k1"] = 0.02
            latencies_s += await bookies.add(10)
            bookies.latency_s["k1"] = FAST_S
            latencies_s += await bookies.add(90)

        assert count_slow(latencies_s) == 1


@in_virtual_time
async def test_one_stall_of_a_healthy_bookie_does_not_bring_the_slow_one_back() -> None:
    async with writing() as bookies:
        bookies.latency_s["k3"] = 0.005
        await bookies.add(300)
        bookies.latency_s["k1"] = 0.3
        await bookies.add()
        bookies.latency_s["k1"] = FAST_S
        await asyncio.sleep(0.3)

        assert not count_slow(await bookies.add(50))


@in_virtual_time
async def test_R26_a_bookie_that_becomes_the_fastest_returns_and_keeps_the_order() -> None:
    async with writing() as bookies:
        bookies.latency_s.update(k2=1.1 * FAST_S, k3=FAST_S / 2)
        await bookies.add(100)
        bookies.requests.clear()

        await bookies.add(20)

        assert bookies.requests["k3"] == 20 and bookies.requests["k2"] <= 3
        assert bookies.sent["k3"] == [*range(bookies.writer.last_add_pushed + 1)]


@pytest.mark.parametrize("status", [Status.UNKNOWN, Status.OVERLOADED])
@in_virtual_time
async def test_a_failure_sends_the_collected_copy_at_once(status) -> None:
    async with writing() as bookies:
        bookies.made.bookies["k1"].script.append(status)

        (latency_s,) = await bookies.add()

        assert latency_s < 3 * FAST_S


@pytest.mark.parametrize(
    ("racks", "is_collected"),
    [
        (("a", "b", "c"), True),
        (("a", "b", "b"), True),
        (("a", "a", "b"), False),
        (("/east/a", "/east/b", "/west/c"), False),
        (("/east/a", "/west/b", "/west/c"), True),
    ],
)
@in_virtual_time
async def test_the_only_copy_in_another_rack_or_region_never_waits(racks, is_collected) -> None:
    async with writing(racks=racks) as bookies:
        assert bookies.lacks("k3") == is_collected


@pytest.mark.parametrize(("count", "size_bytes"), [(1, REQUEST_BYTES), (REQUEST_ADDS, 1)])
@in_virtual_time
async def test_no_more_than_a_request_is_collected(count, size_bytes) -> None:
    async with writing() as bookies:
        await asyncio.gather(*(bookies.writer.add(bytes(size_bytes)) for _ in range(count)))

        assert not bookies.lacks("k3")


@in_virtual_time
async def test_collected_copies_do_not_count_as_the_lag_of_their_bookie() -> None:
    async with writing(limits=LedgerLimits(slow_bookie_bytes=4_000)) as bookies:
        await bookies.add(50, bytes(1_000))

        (fragment,) = bookies.writer.metadata.fragments
        assert not fragment.under_replicated


@in_virtual_time
async def test_a_read_of_the_open_ledger_sends_the_collected_copies_first() -> None:
    async with writing() as bookies:
        assert bookies.lacks("k3")

        await bookies.writer.read(bookies.writer.last_add_confirmed, 1, 100)

        assert not bookies.lacks("k3")


@in_virtual_time
async def test_another_reader_that_asks_the_waiting_bookie_gets_another_copy() -> None:
    async with writing() as bookies:
        made = bookies.made
        made.bookies["k1"].down = True
        made.store.range_reader._health.suspect("k2")
        last = bookies.writer.last_add_confirmed

        (entry,) = await made.store.range_reader.read(bookies.writer.metadata, last, last, 1, 100)

        assert entry.entry_id == last
        assert {name for name, _ in made.bookies.reads} == set(NAMES)
        assert "k3" not in made.store.range_reader._health.suspects()


@in_virtual_time
async def test_R27_a_close_sends_the_collected_copies_before_it_is_stored() -> None:
    async with writing() as bookies:
        records, lacking = bookies.store._records, []
        write = records.write

        async def note_and_write(*arguments):
            lacking.append(bookies.lacks("k3"))
            return await write(*arguments)

        records.write = note_and_write
        assert bookies.lacks("k3")

        await bookies.writer.close()

        assert lacking == [0]


@in_virtual_time
async def test_R27_a_writer_that_stops_sends_the_collected_copies() -> None:
    async with writing() as bookies:
        assert bookies.lacks("k3")

        bookies.writer.abandon("its broker stops")

        assert not bookies.lacks("k3")


@in_virtual_time
async def test_R27_the_cut_of_a_backup_sends_the_collected_copies() -> None:
    async with writing() as bookies:
        assert bookies.lacks("k3")

        bookies.store.writers.pause()

        assert not bookies.lacks("k3")
