"""The memory budget of cold reads, and how their readers wait."""

import asyncio
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest

from ledger.offload.cache import ReadCache, Wanted
from ledger.offload.waiting import (
    MAX_COLD_READS,
    ColdReads,
    StillLoading,
    StoreUnavailable,
    limited_wait,
    loaded,
)
from magnetar.errors import EntryUnknown
from magnetar.runtime.clock import SystemClock
from tests.support.waiting import eventually

BUDGET = 8


class Store:
    """A cache in front of values that are their own keys."""

    def __init__(self) -> None:
        self.cache = ReadCache(BUDGET)
        self.requests = Counter()
        self.hanging: dict[object, asyncio.Future] = {}
        self.peak_bytes = 0

    def wanted(self, key, size_bytes=1, tenant="") -> Wanted:
        return Wanted(key, size_bytes, partial(self._load, key), tenant)

    def hung(self, key, size_bytes=1, tenant="") -> asyncio.Task:
        self.hanging[key] = asyncio.Future()
        return asyncio.create_task(self.cache.get(self.wanted(key, size_bytes, tenant)))

    async def _load(self, key):
        self.requests[key] += 1
        self.peak_bytes = max(self.peak_bytes, self.cache.size_bytes)
        await (self.hanging[key] if key in self.hanging else asyncio.sleep(0))
        return key


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.fixture
async def store():
    yield (made := Store())
    made.cache.close()
    await settle()
    assert made.cache.size_bytes == 0


async def test_many_more_readers_than_fit_load_each_value_once(store):
    async def read(reader):
        for number in range(10):
            assert await store.cache.get(store.wanted((reader, number))) == (reader, number)
            for later in range(number + 1, min(number + 4, 10)):
                store.cache.prefetch(store.wanted((reader, later)))

    await asyncio.gather(*map(read, range(5 * BUDGET)))

    assert {*store.requests.values()} == {1}
    assert store.peak_bytes == BUDGET


async def test_what_was_read_ahead_is_kept_for_a_limited_time(store, monkeypatch):
    async def is_kept(key):
        store.cache.prefetch(store.wanted(key))
        await settle()
        for number in range(2 * BUDGET):
            await store.cache.get(store.wanted((key, number)))
        return key in store.cache

    assert await is_kept("soon read")
    await store.cache.get(store.wanted("soon read"))
    monkeypatch.setattr("ledger.offload.cache.UNREAD_S", 0)
    assert not await is_kept("abandoned")


async def test_a_single_reader_does_not_fill_the_budget(store):
    for number in range(2 * BUDGET):
        await store.cache.get(store.wanted(number))
        store.cache.finished(number)
    assert [one for one in range(2 * BUDGET) if one in store.cache] == [14, 15]


async def test_a_value_above_the_budget_is_loaded_alone_and_in_its_turn(store):
    first = store.hung("first", tenant="a")
    large = asyncio.create_task(store.cache.get(store.wanted("large", 3 * BUDGET, "b")))
    small = asyncio.create_task(store.cache.get(store.wanted("small", tenant="c")))
    await settle()
    store.cache.prefetch(store.wanted("ahead", tenant="d"))
    await settle()
    assert [*store.requests] == ["first"]

    store.hanging["first"].set_result(None)

    assert await asyncio.gather(first, large, small) == ["first", "large", "small"]
    assert store.peak_bytes == 3 * BUDGET


async def test_a_tenant_whose_reads_hang_leaves_room_and_takes_turns(store):
    tasks = [store.hung(("a", number), tenant="a") for number in range(5 * BUDGET)]
    await settle()
    assert await store.cache.get(store.wanted("other", tenant="b")) == "other"

    tasks += [store.hung(("b", number), tenant="b") for number in range(5 * BUDGET)]
    third = asyncio.create_task(store.cache.get(store.wanted("third", tenant="c")))
    await settle()
    for key in [("a", 0), ("b", 0), ("a", 1)]:
        store.hanging[key].set_exception(StoreUnavailable("timed out"))
    assert await third == "third"
    store.cache.close()
    assert all(
        isinstance(x, EntryUnknown) for x in await asyncio.gather(*tasks, return_exceptions=True)
    )


async def test_cancellation_keeps_a_started_load_and_blocks_nobody(store):
    started, waiting = store.hung("started", BUDGET), store.hung("waiting", BUDGET)
    last = asyncio.create_task(store.cache.get(store.wanted("last")))
    await settle()
    started.cancel()
    waiting.cancel()
    await settle()
    store.hanging["started"].set_result(None)

    assert await last == "last"
    assert [*store.requests] == ["started", "last"]


async def test_a_failed_load_is_repeated(store):
    failing = store.hung("key")
    store.hanging["key"].set_exception(StoreUnavailable("down"))
    with pytest.raises(StoreUnavailable):
        await failing
    del store.hanging["key"]
    assert await store.cache.get(store.wanted("key")) == "key"


async def test_a_limit_on_waiting_does_not_pass_to_new_tasks(store, monkeypatch):
    monkeypatch.setattr("ledger.offload.waiting.LIMITED_WAIT_S", 0)
    store.hanging["key"] = asyncio.Future()
    with limited_wait():
        patient = asyncio.create_task(loaded(store.cache, store.wanted("key"), 60))
        with pytest.raises(StoreUnavailable, match="has not responded"):
            await loaded(store.cache, store.wanted("key"), 60)
    await settle()
    store.hanging["key"].set_result(None)
    assert await patient == "key"


async def test_cold_reads_all_finish_even_if_the_cache_keeps_nothing(store):
    reads, woken = ColdReads(SystemClock()), [*range(3 * MAX_COLD_READS)]
    left = {*woken}
    for _ in range(3 * len(left)):  # an attempt for each of the two values, and one to finish
        await eventually(lambda: bool(woken))
        key = woken.pop(0)
        with suppress(StillLoading), reads.attempt(key, partial(woken.append, key)):
            for part in ("index", "block"):
                await loaded(store.cache, store.wanted((key, part), BUDGET), 60)
            left.remove(key)
        await store.cache.get(store.wanted(object(), BUDGET))

    assert not left
    assert not reads
    assert {*store.requests.values()} == {1}
