"""Finds a ledger's object without the help of a topic's record (O7)."""

from collections.abc import AsyncIterator, Callable, Iterable
from typing import NamedTuple

from ledger.offload.layout import ObjectDamaged, ObjectIndex
from ledger.offload.store import OffloadStore, Upload
from ledger.offload.transfer import LedgerObject
from magnetar.ids import LedgerId
from metadata.offloads import Offload
from metadata.topics import LedgerInfo


class FoundObject(NamedTuple):
    """An object that has a ledger from its first entry on."""

    upload: Upload
    source: LedgerObject
    contents: ObjectIndex

    def info(self, offloaded_ms: int, *, on_bookies: bool = False) -> LedgerInfo:
        """Describe the ledger from the object's index alone."""
        index = self.contents
        first, end_ms = index.blocks[0].first, index.last.append_time_ms
        return LedgerInfo(
            index.ledger_id,
            index.end_entry,
            index.entry_bytes,
            first.first_ordinal,
            end_ms or offloaded_ms,
            end_ms,
            offload=Offload(
                self.upload.name, index.object_bytes, offloaded_ms, first, index.last, on_bookies
            ),
        )

    async def entries(self, first: int = 0) -> AsyncIterator[list[bytes]]:
        """Yield the entries from `first` on, block by block."""
        for info in self.contents.blocks:
            if first < info.first_entry + info.entries:
                block = await self.source.read_block(info)
                yield block.entries()[max(first - info.first_entry, 0) :]


async def uploads_of(store: OffloadStore, ledger_id: LedgerId) -> list[Upload]:
    """List the ledger's finished uploads. Raises ObjectStoreError, also for a wrong store."""
    await store.check_marker()
    return [one async for one in store.list(ledger_id) if one.is_finished]


async def best_of(
    store: OffloadStore,
    uploads: Iterable[Upload],
    fits: Callable[[ObjectIndex], bool] = lambda _index: True,
    *,
    verify: bool,
) -> FoundObject | None:
    """Return the largest object that fits, or None if there is certainly none.

    With `verify`, every byte of it is checked. Raises ObjectStoreError.
    """
    damage: ObjectDamaged | None = None
    for upload in sorted(uploads, key=lambda one: (-one.size_bytes, one.name)):
        source = store.object_of(upload)
        try:
            index = await source.read_index(upload.size_bytes)
            if (index.ledger_id, index.first_entry) != (upload.ledger_id, 0) or not fits(index):
                continue
            if verify:
                async with store.uploads:
                    await source.verify(upload.size_bytes, store.throttle.spend)
            return FoundObject(upload, source, index)
        except ObjectDamaged as error:
            damage = error
    if damage is not None:
        raise ObjectDamaged(f"{damage}; if that lasts, put the object back or delete it")
    return None
