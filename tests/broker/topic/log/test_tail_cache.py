"""The cache of the newest entries."""

import asyncio

from broker.topic.log.run import MAX_ENTRIES
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.tail_cache import DERIVED_SHARE, EVICTED_PER_TURN, MAX_RUN_MS, TailCache

MIB = 1 << 20


def entries(numbers, *, ledger_id=1, apart_ms=0, size_bytes=1):
    return [StoredEntry(ledger_id, n, n, 1, n * apart_ms, b"x" * size_bytes) for n in numbers]


def copies(found):
    return [entry.body for entry in found], sum(len(entry.body) for entry in found)


async def test_other_work_runs_while_many_old_entries_are_evicted():
    cache = TailCache(1 << 30)
    sizes = []
    apart_ms = MAX_RUN_MS + 1
    for entry in entries(range(1_000), apart_ms=apart_ms):
        cache.put_all([entry])
    asyncio.get_running_loop().call_soon(lambda: sizes.append(len(cache)))

    await cache.evict_before(990 * apart_ms)

    assert sizes == [1_000 - EVICTED_PER_TURN]
    assert cache.get(1, 989) is None
    assert cache.get(1, 990) is not None
    assert cache.size_bytes == 10 * cache.run_of(1, 990).memory_bytes


def test_entries_that_arrive_alone_share_a_run():
    cache = TailCache(1 << 30)
    stored = entries(range(MAX_ENTRIES + 1))

    for entry in stored:
        cache.put_all([entry])
        cache.put_all(entries([entry.entry_id], ledger_id=2))

    assert cache.run_of(1, 0).entries == stored[:-1]
    assert cache.run_of(1, MAX_ENTRIES).entries == stored[-1:]
    assert [cache.get(1, entry.entry_id) for entry in stored] == stored


def test_each_entry_of_a_growing_run_is_encoded_once():
    cache = TailCache(1 << 30)
    encoded = []

    def encode(found):
        encoded.extend(entry.entry_id for entry in found)
        return copies(found)

    for entry in entries(range(5)):
        cache.put_all([entry])
        for _ in range(3):
            cache.run_of(1, 0).derived("frames", entry.entry_id, entry.entry_id + 1, encode)

    assert encoded == [*range(5)]


def test_subscriptions_at_different_places_encode_only_what_is_missing():
    cache = TailCache(1 << 30)
    cache.put_all(entries(range(100)))
    encoded = []

    def encode(found):
        encoded.extend(entry.entry_id for entry in found)
        return [entry.entry_id for entry in found], 0

    for start, end in (50, 54), (0, 2), (52, 56), (48, 52), (0, 2):
        items = cache.run_of(1, 0).derived("frames", start, end, encode)
        assert items[start:end] == [*range(start, end)]

    assert encoded == [50, 51, 52, 53, 0, 1, 54, 55, 48, 49]


def test_encoded_runs_count_towards_the_limit_and_go_before_the_entries():
    cache = TailCache(MIB)
    runs = {}
    for entry in entries(range(2_000), size_bytes=1_000):
        cache.put_all([entry])
        run = cache.run_of(1, entry.entry_id)
        runs[run] = None
        place = entry.entry_id - run.entry_id
        assert run.derived("frames", place, place + 1, copies)[place] == entry.body

        cached = [one for one in runs if cache.run_of(1, one.entry_id) is one]
        assert cache.size_bytes == sum(one.memory_bytes for one in cached) <= MIB
        assert 0 < sum(one.derived_bytes for one in cached) <= MIB // DERIVED_SHARE

    cache.evict_ledger(1)
    assert (cache.size_bytes, len(cache)) == (0, 0)
