"""Reads the entries of an offloaded ledger through the broker's cache."""

from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from ledger.offload.cache import Wanted
from ledger.offload.failures import OFFLOADED_LEDGER, Failure
from ledger.offload.layout import Block, BlockInfo, ObjectDamaged, ObjectIndex
from ledger.offload.store import OffloadStore
from ledger.offload.transfer import TAIL_BYTES, LedgerObject
from ledger.offload.waiting import StoreUnavailable, loaded
from magnetar.errors import EntryNotFound, LedgerNotFound, MetadataError
from magnetar.ids import EntryId
from metadata.offloads import EntrySummary, Offload
from metadata.topics import LedgerInfo
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError

INDEX_BYTES_PER_BLOCK: Final = 400
"""The memory that a decoded index needs for each block."""


class OffloadedReader:
    """Reads one ledger from its object. It has no position, so readers do not disturb each other.

    Its methods raise LedgerNotFound if the object is certainly lost, and StoreUnavailable for any
    other failure of the store (O4).
    """

    def __init__(
        self, store: OffloadStore, info: LedgerInfo, offload: Offload, tenant: str
    ) -> None:
        self._store = store
        self._info = info
        self._offload = offload
        self._tenant = tenant

    async def read(
        self,
        first: EntryId,
        max_entries: int,
        max_bytes: int,
        following: Callable[[], OffloadedReader | None] = lambda: None,
    ) -> list[bytes]:
        """Return consecutive entries within the limits, but at least one.

        `following` returns the reader of the next ledger, in which reading ahead continues.
        """
        if first >= self._info.entries:
            raise EntryNotFound(
                f"entry {first} does not exist: ledger {self._info.ledger_id} ends at entry"
                f" {self._info.entries - 1}"
            )
        index = await self._get(self._index())
        info = index.blocks[number := index.block_of(first)]
        bodies = (await self._get(block := self._block(info))).read(first, max_entries, max_bytes)
        # A probe of a search, or a look at the oldest messages, needs no later block.
        is_finished = max_entries > 1 and first + len(bodies) == info.first_entry + info.entries
        cache = self._store.cache
        if is_finished:
            cache.finished(block.key)
        if is_finished or (number and self._block(index.blocks[number - 1]).key in cache):
            left = self._read_ahead(number + 1, self._store.limits.read_ahead_blocks)
            if left and (reader := following()) is not None:
                reader._read_ahead(0, left)
        return bodies

    async def narrow(self, earlier: Callable[[int, EntrySummary], bool]) -> tuple[int, int]:
        """Return the lowest and highest id that the first entry that is not `earlier` can have.

        The ledger's first entry must be earlier. The range lies within one block.
        """
        if earlier(self._info.entries - 1, self._offload.last):
            return self._info.entries, self._info.entries
        blocks = (await self._get(self._index())).blocks
        later = bisect_left(blocks, True, key=lambda one: not earlier(one.first_entry, one.first))
        block = blocks[later - 1]
        return block.first_entry + 1, block.first_entry + block.entries

    def _read_ahead(self, number: int, count: int) -> int:
        """Request the blocks from this number on, and return how many of them the ledger lacks."""
        cache = self._store.cache
        if (index := cache.cached(self._index())) is None:
            cache.prefetch(self._index())
            return 0
        for info in (blocks := index.blocks[number : number + count]):
            cache.prefetch(self._block(info))
        return count - len(blocks)

    async def _get[Value](self, wanted: Wanted[Value]) -> Value:
        # Time for one request, and for the requests that occupy the cache before it.
        return await loaded(self._store.cache, wanted, 2 * self._store.limits.timeout_s)

    def _index(self) -> Wanted[ObjectIndex]:
        blocks = self._offload.size_bytes // self._store.limits.block_bytes + 1
        size_bytes = min(self._offload.size_bytes, TAIL_BYTES) + blocks * INDEX_BYTES_PER_BLOCK
        return Wanted(self._key(None), size_bytes, self._load_index, self._tenant)

    def _block(self, info: BlockInfo) -> Wanted[Block]:
        load = partial(self._load_block, info)
        return Wanted(self._key(info.offset), info.size_bytes, load, self._tenant)

    def _key(self, offset: int | None) -> Hashable:
        return self._info.ledger_id, self._offload.name, offset

    async def _load_index(self) -> ObjectIndex:
        async with self._opened() as source:
            index = await source.read_index(self._offload.size_bytes)
            check_matches(index, self._info)
        return index

    async def _load_block(self, info: BlockInfo) -> Block:
        async with self._opened() as source:
            block = await source.read_block(info)
        self._store.failed_reads.forget(self._info.ledger_id)
        self._store.counters.read_bytes += info.size_bytes
        return block

    @asynccontextmanager
    async def _opened(self) -> AsyncIterator[LedgerObject]:
        store, ledger_id = self._store, self._info.ledger_id
        try:
            source = await store.object(ledger_id, self._offload.name)
            try:
                yield source
            except ObjectNotFound as error:
                if await store.is_lost(source.key):
                    lost = "its object is lost; put the object back, or skip the messages"
                    details = f"{store.objects.location} has no {source.key}, so {lost}"
                    raise LedgerNotFound(self._failed(Failure(lost, details))) from error
                raise
        except (ObjectStoreError, MetadataError) as error:
            raise StoreUnavailable(self._failed(Failure.of(error))) from error
        store.found(source.key)

    def _failed(self, failure: Failure) -> str:
        """Note a failure, and return the error's text. Clients get it, so it has no details."""
        self._store.counters.read_errors += 1
        self._store.failed_reads.note(self._info.ledger_id, failure)
        return f"cannot read the {OFFLOADED_LEDGER} {self._info.ledger_id}: {failure.summary}"


def check_matches(index: ObjectIndex, info: LedgerInfo) -> None:
    """Raise ObjectDamaged unless the index is that of an object with this whole ledger."""
    if not index.matches(info.ledger_id, range(info.entries)):
        raise ObjectDamaged(
            f"the object of ledger {info.ledger_id} has the entries {index.first_entry} to"
            f" {index.end_entry - 1} of ledger {index.ledger_id}, not its {info.entries:,} entries"
        )
