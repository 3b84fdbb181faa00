"""The cache of the newest entries."""

from __future__ import annotations

import asyncio

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.tail_cache import ENTRY_OVERHEAD_BYTES, EVICTED_PER_TURN, TailCache


async def test_other_work_runs_while_many_old_entries_are_evicted() -> None:
    cache, sizes = TailCache(1 << 30), []
    for number in range(1_000):
        cache.put_all([StoredEntry(1, number, number, 1, number, b"x")])
    asyncio.get_running_loop().call_soon(lambda: sizes.append(len(cache)))

    await cache.evict_before(990)

    assert sizes == [1_000 - EVICTED_PER_TURN]
    assert cache.get(1, 989) is None
    assert cache.get(1, 990) is not None
    assert cache.size_bytes == 10 * (1 + ENTRY_OVERHEAD_BYTES)
