"""An upload waits for a store that is slow, but not for one that has stopped."""

import asyncio

import pytest

from ledger.offload.layout import ObjectBuilder
from ledger.offload.transfer import LedgerObject
from serverlib.runtime.object_store import MAX_PARTS, ObjectStoreError, upload_part_bytes
from tests.memory_objects import MemoryObjects

MIB = 1 << 20
TIMEOUT_S = 1_000


class SlowBucket(MemoryObjects):
    """Takes ten parts at once, as S3Store does, and then needs `s_per_mib` for each."""

    def __init__(self, s_per_mib: float, monkeypatch) -> None:
        super().__init__()
        loop = asyncio.get_running_loop()
        self._s_per_mib, self._skipped_s, time = s_per_mib, 0.0, loop.time
        monkeypatch.setattr(loop, "time", lambda: time() + self._skipped_s)

    async def put(self, key, parts):
        self.max_bytes = parts.size_bytes
        await super().put(key, self._sent(parts))

    async def _sent(self, parts):
        buffered_mib = 0
        async for part in parts:
            if (buffered_mib := buffered_mib + len(part) // MIB) == 10:
                await self.skip(buffered_mib * self._s_per_mib)
                buffered_mib = 0
            yield part
        await self.skip(buffered_mib * self._s_per_mib)

    async def skip(self, duration_s: float) -> None:
        self._skipped_s += duration_s
        for _ in range(3):  # lets a timeout expire
            await asyncio.sleep(0)


async def upload(store: SlowBucket, entry_bytes: int = 0):
    async def entries():
        for _ in range(14):
            await store.skip(100 * TIMEOUT_S)  # the bookies' time does not count
            yield [bytes(MIB)]

    builder = ObjectBuilder(1, "t", 0, MIB)
    target = LedgerObject(store, "key", TIMEOUT_S)
    return await target.upload(builder, entries(), entry_bytes=entry_bytes)


async def test_an_upload_finishes_if_the_store_takes_a_mebibyte_per_timeout(monkeypatch):
    assert (await upload(SlowBucket(0.9 * TIMEOUT_S, monkeypatch))).entry_bytes == 14 * MIB


async def test_an_upload_fails_if_the_store_is_slower(monkeypatch):
    with pytest.raises(ObjectStoreError, match="did not respond"):
        await upload(SlowBucket(1.2 * TIMEOUT_S, monkeypatch))


async def test_the_largest_ledger_fits_into_the_parts_of_an_upload(monkeypatch):
    store = SlowBucket(0, monkeypatch)

    await upload(store, entry_bytes=1 << 40)

    assert upload_part_bytes(store.max_bytes) * MAX_PARTS > 1.1 * (1 << 40)
