"""Uploads, reads and verifies one object. Offloading, backups and `fsck` share this code."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from ledger.driver import ReadHandle
from ledger.offload.layout import (
    Block,
    BlockInfo,
    ObjectBuilder,
    ObjectDamaged,
    ObjectIndex,
    decode_index,
    tail_bytes,
)
from magnetar.ids import EntryId
from serverlib.runtime.object_store import (
    PARTS_IN_FLIGHT,
    ObjectStore,
    ObjectStoreError,
    SizedParts,
    StoreThrottled,
    upload_part_bytes,
)

TAIL_BYTES: Final = 16 << 10
"""One request of this size gets the index of an object with 500 blocks."""
READ_ENTRIES: Final = 4_096
READ_BYTES: Final = 1 << 20
PROGRESS_BYTES: Final = 1 << 20
"""An upload finishes if the store takes this much per timeout."""
THROTTLED_ATTEMPTS: Final = 9
"""A verification outlasts about three minutes of throttling, since its failure costs an upload."""


Pace = Callable[[int], Awaitable[None]]
"""Called with the size of each part of a transfer. It may wait, to limit the rate."""


async def unpaced(_size_bytes: int) -> None:
    """The `Pace` without a limit."""


@asynccontextmanager
async def within(timeout_s: float, store: ObjectStore) -> AsyncIterator[asyncio.Timeout]:
    """Raise ObjectStoreError if the block takes longer."""
    try:
        async with asyncio.timeout(timeout_s) as timeout:
            yield timeout
    except TimeoutError:
        raise ObjectStoreError(f"{store.location} did not respond in {timeout_s:g} s") from None


async def entries_of(ledger: ReadHandle, first: EntryId, end: int) -> AsyncIterator[list[bytes]]:
    """Yield the entries with ids in `range(first, end)` from the bookies."""
    while first < end:
        entries = await ledger.read(first, min(READ_ENTRIES, end - first), READ_BYTES)
        yield [entry.body for entry in entries]
        first = EntryId(first + len(entries))


async def _despite_throttling[Result](read: Callable[[], Awaitable[Result]]) -> Result:
    for _ in range(THROTTLED_ATTEMPTS - 1):
        with suppress(StoreThrottled):
            return await read()
    return await read()


class LedgerObject:
    """One object with entries of a ledger. Every method can raise ObjectStoreError."""

    def __init__(self, store: ObjectStore, key: str, timeout_s: float) -> None:
        self._store = store
        self._timeout_s = timeout_s
        self.key = key

    async def upload(
        self,
        builder: ObjectBuilder,
        entries: AsyncIterable[Sequence[bytes]],
        pace: Pace = unpaced,
        entry_bytes: int = 0,
    ) -> ObjectIndex:
        """Store at least one entry, read the object back, and return its index if it is whole.

        `entry_bytes` is the entries' total size, or more. Only a very large object needs it.
        """
        loop = asyncio.get_running_loop()
        max_bytes = entry_bytes + entry_bytes // 4  # with the lengths and the index
        max_buffered_bytes = PARTS_IN_FLIGHT * upload_part_bytes(max_bytes)

        async def parts(timeout: asyncio.Timeout) -> AsyncIterator[bytes]:
            def store_works(works: bool) -> None:  # only the store's time counts
                # A bucket shows no progress until it has a whole request of several parts.
                timeouts = 1 + min(sent_bytes, max_buffered_bytes) // PROGRESS_BYTES
                if not (timeout.expired() or ended):
                    timeout.reschedule(loop.time() + self._timeout_s * timeouts if works else None)

            sent_bytes = 0
            store_works(False)
            async for bodies in entries:
                for part in builder.add(bodies):
                    await pace(len(part))
                    sent_bytes += len(part)
                    store_works(True)
                    yield part
                    store_works(False)
            last = builder.finish()
            await pace(len(last))
            sent_bytes += len(last)
            store_works(True)
            yield last

        ended = False
        try:
            async with within(self._timeout_s, self._store) as timeout:
                await self._store.put(self.key, SizedParts(parts(timeout), max_bytes))
        finally:
            ended = True
        written = builder.index
        if await self.verify(written.object_bytes, pace) != written:
            raise self._damaged("its index differs from the one that was written")
        return written

    async def verify(self, size_bytes: int, pace: Pace = unpaced) -> ObjectIndex:
        """Check every byte of the object, and return its index."""
        index = await _despite_throttling(partial(self.read_index, size_bytes))
        for info in index.blocks:
            await pace(info.size_bytes)
            await _despite_throttling(partial(self.read_block, info))
        return index

    async def read_index(self, size_bytes: int) -> ObjectIndex:
        """Read the index of the object, which has this size."""
        try:
            tail = await self._read_tail(size_bytes, TAIL_BYTES)
            if tail_bytes(tail) > len(tail):
                # A damaged length must not make this read the whole object.
                wanted = min(tail_bytes(tail), TAIL_BYTES + size_bytes // 100)
                tail = await self._read_tail(size_bytes, wanted)
            index = decode_index(tail)
        except ObjectDamaged as error:
            raise self._damaged(str(error)) from None
        if index.object_bytes != size_bytes:
            raise self._damaged(f"its index is that of an object of {index.object_bytes:,} bytes")
        return index

    async def read_block(self, info: BlockInfo) -> Block:
        """Read and check one block."""
        data = await self._get(info.offset, info.size_bytes)
        try:
            return Block(info, data)
        except ObjectDamaged as error:
            raise self._damaged(str(error)) from None

    async def _read_tail(self, size_bytes: int, length: int) -> bytes:
        return await self._get(max(size_bytes - length, 0), min(length, size_bytes))

    async def _get(self, offset: int, length: int) -> bytes:
        async with within(self._timeout_s, self._store):
            return await self._store.get(self.key, offset, length)

    def _damaged(self, reason: str) -> ObjectDamaged:
        return ObjectDamaged(
            f"{self._store.location} returned wrong bytes for {self.key}: {reason}"
        )
