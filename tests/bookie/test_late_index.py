"""Records are indexed after they were acknowledged, and nothing overlooks them meanwhile (R24)."""

import asyncio
import random
from dataclasses import replace
from unittest.mock import Mock

import pytest

from bookie.indexer import MAX_WAITING_ENTRIES
from bookie.limits import BookieLimits
from bookie.record import RECORD_HEADER_BYTES
from ledger.wire import AddRequest, Status
from magnetar.errors import StorageError
from tests.bookie.collecting import Metadata, collector
from tests.bookie.harness import LEDGER, LIMITS, Harness, harness, request
from tests.ledger.virtual_time import in_virtual_time

LATE = replace(LIMITS, index_pause_s=600, idle_mark_s=600, cache_bytes=0)
LEDGERS = (1, 2, 3)
BODIES = [b"%d" % entry for entry in range(8)]


async def add_unindexed(it: Harness) -> int:
    """Add `BODIES` to each ledger, singly and in groups. Return the size of their records."""
    size_bytes = 0
    for first, end in ((0, 1), (1, 4), (4, 5), (5, 8)):
        adds = [AddRequest.of_entries(one, first, first - 1, BODIES[first:end]) for one in LEDGERS]
        assert set(await it.add_all(adds)) == {Status.OK}
        size_bytes += sum(RECORD_HEADER_BYTES + len(one.body) for one in adds)
    assert [it.index.last_entry(one) for one in LEDGERS] == [-1] * 3
    return size_bytes


async def allow_groups(it: Harness) -> None:
    it.storage.states.allows_groups()
    await it.read_lac(ledger=0, fence=True)
    it.storage.indexer.write_all()


async def test_R24_reads_fences_and_conflict_checks_see_unindexed_entries() -> None:
    async with harness(replace(LATE, max_ledgers_in_memory=2)) as it:
        await allow_groups(it)
        await add_unindexed(it)
        for other in range(100, 110):
            await it.read_lac(ledger=other)

        for first in range(8):
            assert await it.bodies(first, 99, ledger=1) == BODIES[first:]
        assert (await it.read(8, ledger=1)).status is Status.NO_ENTRY
        assert await it.add(request(6, b"6", ledger=2)) is Status.OK
        assert await it.add(request(6, b"other", ledger=2)) is Status.BODY_CONFLICT
        fenced = await it.read_lac(ledger=3, fence=True)
        assert (fenced.last_add_confirmed, fenced.last_entry_id) == (4, 7)
        assert await it.storage.ledger_ids() == [0, *LEDGERS]
        assert it.storage.memory_used_bytes()["unindexed"] > it.storage.indexer.waiting_bytes > 0


@pytest.mark.parametrize("steps", range(8))
async def test_R24_a_crash_at_any_step_of_indexing_keeps_the_entries_and_their_count(steps) -> None:
    async with harness(replace(LATE, index_batch_records=2)) as it:
        await allow_groups(it)
        size_bytes = await add_unindexed(it)
        for _ in range(steps):
            it.storage.indexer._write_some()
        assert it.storage.indexer.waiting_bytes
        assert it.storage.live_bytes() == size_bytes

        await it.crash()

        assert [await it.bodies(0, 99, ledger=one) for one in LEDGERS] == [BODIES] * 3
        assert it.storage.files.usage.total_bytes == size_bytes


async def test_a_failed_step_counts_no_record_twice() -> None:
    async with harness(replace(LATE, index_batch_records=2)) as it:
        await allow_groups(it)
        size_bytes = await add_unindexed(it)
        while it.storage.indexer.waiting_bytes:
            it.index.write = Mock(side_effect=StorageError("no space for the index"))
            with pytest.raises(StorageError):
                it.storage.indexer.write_all()
            del it.index.write
            it.storage.indexer._write_some()

        assert [await it.bodies(0, 99, ledger=one) for one in LEDGERS] == [BODIES] * 3
        assert it.storage.files.usage.total_bytes == size_bytes


@pytest.mark.parametrize("full_scan", [True, False])
async def test_R24_one_round_deletes_and_compacts_unindexed_records(full_scan) -> None:
    async with harness(replace(LATE, index_batch_records=2)) as it:
        await allow_groups(it)
        size_bytes = await add_unindexed(it)
        old_file = it.storage.log.active_file_id
        it.storage.log.roll_soon()
        await it.read_lac(ledger=2, fence=True)

        result = await collector(it, Metadata(0, 2)).collect(full_scan=full_scan)

        assert (result.deleted_ledgers, result.compaction.victims) == (2, (old_file,))
        assert it.storage.files.usage.total_bytes == size_bytes // 3
        await it.crash(kept_batches=0, chance=random.Random(1))
        assert [await it.bodies(0, 99, ledger=one) for one in LEDGERS] == [[], BODIES, []]


async def test_many_records_are_indexed_at_once_in_small_steps_with_one_counter() -> None:
    async with harness(LATE) as it:
        it.index.write = Mock(wraps=it.index.write)
        for first in range(0, MAX_WAITING_ENTRIES, 1_024):
            await it.add_all([request(entry) for entry in range(first, first + 1_024)])

        await it.indexed()

        batches = [call.args[0] for call in it.index.write.call_args_list]
        assert {len(one.locations) for one in batches} == {LATE.index_batch_records}
        assert sum(len(one.usage) for one in batches) == 1


@pytest.mark.parametrize(
    ("limits", "min_s", "max_s"),
    [
        (BookieLimits(), 0.4, 0.6),
        (BookieLimits(explicit_keys=frozenset({"index_pause_s"})), 0.02, 0.04),
        (BookieLimits(index_pause_s=2), 2, 2.02),
    ],
)
@in_virtual_time
async def test_R24_steady_adds_are_indexed_within_a_second_or_the_set_pause(limits, min_s, max_s):
    loop = asyncio.get_running_loop()
    async with harness(limits) as it:
        it.storage.indexer._clock = Mock(monotonic_s=loop.time)
        began_s = loop.time()
        for entry in range(1_000):
            await it.add(request(entry))
            if it.index.last_entry(LEDGER) >= 0:
                break
            await asyncio.sleep(0.007)

        assert min_s <= loop.time() - began_s <= max_s


@in_virtual_time
async def test_steady_adds_rarely_wake_the_indexer():
    loop = asyncio.get_running_loop()
    async with harness(BookieLimits()) as it:
        indexer = it.storage.indexer
        indexer._clock = Mock(monotonic_s=loop.time)
        indexer._paused = paused = Mock(wraps=indexer._paused)
        for entry in range(140):
            await it.add(request(entry))
            await asyncio.sleep(0.007)

        assert 2 <= paused.call_count <= 12
