"""Reads the entries of an offloaded ledger through the broker's cache."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from ledger.offload.failures import OFFLOADED_LEDGER, Failure
from ledger.offload.layout import Block, BlockInfo, ObjectDamaged, ObjectIndex
from ledger.offload.store import OffloadStore
from ledger.offload.transfer import TAIL_BYTES, LedgerObject
from magnetar.errors import EntryNotFound, EntryUnknown, LedgerNotFound
from magnetar.ids import EntryId
from magnetar.runtime.object_store import ObjectNotFound, ObjectStoreError
from metadata.offloads import EntrySummary, Offload
from metadata.topics import LedgerInfo

INDEX_BYTES_PER_BLOCK: Final = 400
"""The memory that a decoded index needs for each block."""


class OffloadedReader:
    """Reads one ledger from its object. It has no position, so readers do not disturb each other.

    Its methods raise LedgerNotFound if the object is certainly lost, and EntryUnknown for any other
    failure of the store (O4).
    """

    def __init__(self, store: OffloadStore, info: LedgerInfo, offload: Offload) -> None:
        self._store = store
        self._info = info
        self._offload = offload

    async def read(self, first: EntryId, max_entries: int, max_bytes: int) -> list[bytes]:
        """Return consecutive entries within the limits, but at least one."""
        if first >= self._info.entries:
            raise EntryNotFound(
                f"entry {first} does not exist: ledger {self._info.ledger_id} ends at entry"
                f" {self._info.entries - 1}"
            )
        store = self._store
        async with self._opened() as (source, index):
            number = index.block_of(first)
            info = index.blocks[number]
            load = partial(self._load_block, source)
            block = await store.cache.get(
                (source.key, number), info.size_bytes, partial(load, info)
            )
        if max_entries > 1 or (source.key, number - 1) in store.cache:  # not a probe of a search
            ahead = index.blocks[number + 1 : number + 1 + store.limits.read_ahead_blocks]
            for later, info in enumerate(ahead, number + 1):
                store.cache.prefetch((source.key, later), info.size_bytes, partial(load, info))
        return block.read(first, max_entries, max_bytes)

    async def narrow(self, earlier: Callable[[int, EntrySummary], bool]) -> tuple[int, int]:
        """Return the lowest and highest id that the first entry that is not `earlier` can have.

        The ledger's first entry must be earlier. The range lies within one block.
        """
        if earlier(self._info.entries - 1, self._offload.last):
            return self._info.entries, self._info.entries
        async with self._opened() as (_, index):
            block = next(b for b in reversed(index.blocks) if earlier(b.first_entry, b.first))
        return block.first_entry + 1, block.first_entry + block.entries

    @asynccontextmanager
    async def _opened(self) -> AsyncIterator[tuple[LedgerObject, ObjectIndex]]:
        store, ledger_id = self._store, self._info.ledger_id
        blocks = self._offload.size_bytes // store.limits.block_bytes + 1
        size_bytes = min(self._offload.size_bytes, TAIL_BYTES) + blocks * INDEX_BYTES_PER_BLOCK
        try:
            source = await store.object(ledger_id, self._offload.name)
            try:
                load = partial(self._load_index, source)
                yield source, await store.cache.get(source.key, size_bytes, load)
            except ObjectNotFound as error:
                if await store.is_lost(source.key):
                    lost = "its object is lost; put the object back, or skip the messages"
                    details = f"{store.objects.location} has no {source.key}, so {lost}"
                    raise LedgerNotFound(self._failed(Failure(lost, details))) from error
                raise
        except ObjectStoreError as error:
            raise EntryUnknown(self._failed(Failure.of(error))) from error

    def _failed(self, failure: Failure) -> str:
        """Note a failure, and return the error's text. Clients get it, so it has no details."""
        self._store.counters.read_errors += 1
        self._store.failed_reads.note(self._info.ledger_id, failure)
        return f"cannot read the {OFFLOADED_LEDGER} {self._info.ledger_id}: {failure.summary}"

    async def _load_index(self, source: LedgerObject) -> ObjectIndex:
        index = await source.read_index(self._offload.size_bytes)
        check_matches(index, self._info)
        self._store.found(source.key)
        return index

    async def _load_block(self, source: LedgerObject, info: BlockInfo) -> Block:
        block = await source.read_block(info)
        self._store.found(source.key)
        self._store.failed_reads.forget(self._info.ledger_id)
        self._store.counters.read_bytes += info.size_bytes
        return block


def check_matches(index: ObjectIndex, info: LedgerInfo) -> None:
    """Raise ObjectDamaged unless the index is that of an object with this whole ledger."""
    if (index.ledger_id, index.first_entry, index.end_entry) != (info.ledger_id, 0, info.entries):
        raise ObjectDamaged(
            f"the object of ledger {info.ledger_id} has the entries {index.first_entry} to"
            f" {index.end_entry - 1} of ledger {index.ledger_id}, not its {info.entries:,} entries"
        )
