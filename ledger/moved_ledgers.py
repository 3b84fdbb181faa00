"""Finds the objects of ledgers that a topic's record wrongly places on the bookies (O7).

The record may come from a backup, or be that of a former owner. The ledger was then offloaded
later, and the bookies have deleted it.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Final

from ledger.compacted_store import Update
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import LedgerStore
from ledger.log_positions import UNKNOWN_ENTRIES
from ledger.offload.failures import Failure
from ledger.offload.layout import ObjectIndex
from ledger.offload.search import FoundObject, best_of, uploads_of
from ledger.offload.store import OffloadStore, Upload
from ledger.offload.transfer import within
from ledger.offload.waiting import StoreUnavailable, wait_for_search
from ledger.offloaded_ledgers import Offloading
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryUnknown, LedgerFenced, MetadataError, NotSupported, RecoveryAborted
from magnetar.ids import LedgerId
from metadata.ledgers import RESTORED_PROPERTIES
from metadata.offloads import ObjectStoreRepository
from metadata.restorations import Restorations
from metadata.topics import LedgerInfo, TopicRecord
from serverlib.runtime.object_store import ObjectStoreError, SizedParts

ABSENT_FOR_S: Final = 60.0
"""How long a search without a result stands. The search for a hole's end tries every entry."""
_UNCERTAIN: Final = (ObjectStoreError, EntryUnknown, NotSupported)

_log = logging.getLogger(__name__)


class MovedLedgers:
    """Searches the store for the closed ledgers of one topic, and records what it finds."""

    __slots__ = ("_absent_s", "_ledgers", "_offloading", "_owned", "_searches", "_update")

    def __init__(
        self, owned: OwnedTopic, ledgers: LedgerStore, offloading: Offloading | None, update: Update
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._offloading = offloading
        self._update = update
        self._searches: dict[tuple[LedgerId, bool], asyncio.Task[bool]] = {}
        self._absent_s: dict[LedgerId, float] = {}

    async def find(self, ledger_id: LedgerId, *, is_lost: bool = True) -> bool:
        """Return True once the record names a verified object, or False if there is none.

        `is_lost` says that the bookies certainly lack an entry. The ledger then leaves them, which
        ends their attempts to repair it. Raises EntryUnknown if the store gives no certain answer.
        The search continues if its caller stops waiting.
        """
        now_s = self._ledgers.clock.monotonic_s()
        self._absent_s = {one: s for one, s in self._absent_s.items() if now_s - s < ABSENT_FOR_S}
        if ledger_id in self._absent_s:
            return False
        if (search := self._searches.get(key := (ledger_id, is_lost))) is None:
            search = asyncio.create_task(self._find(*key), name="search for an object")
            search.add_done_callback(partial(self._ended, key))
            self._searches[key] = search
        await (wait_for_search(search) if self._offloading else asyncio.wait([search]))
        if search.cancelled():
            raise EntryUnknown(f"cannot read ledger {ledger_id}: its topic was closed")
        return search.result()

    def close(self) -> None:
        """Cancel the running searches."""
        for search in self._searches.values():
            search.cancel()

    def _ended(self, key: tuple[LedgerId, bool], search: asyncio.Task[bool]) -> None:
        del self._searches[key]
        if not search.cancelled():
            search.exception()  # it may have no caller left

    async def _find(self, ledger_id: LedgerId, is_lost: bool) -> bool:
        try:
            is_found = await self._search(ledger_id, is_lost)
        except (*_UNCERTAIN, MetadataError, LedgerFenced) as error:
            kind = StoreUnavailable if isinstance(error, ObjectStoreError) else EntryUnknown
            raise kind(
                f"cannot read ledger {ledger_id} from the bookies, and it may have been offloaded:"
                f" {_reason(ledger_id, error)}"
            ) from error
        if not is_found:
            self._absent_s[ledger_id] = self._ledgers.clock.monotonic_s()
        return is_found

    async def _search(self, ledger_id: LedgerId, is_lost: bool) -> bool:
        if (info := self._owned.record.ledger(ledger_id)) is None:
            return False
        if not info.on_bookies:
            return True
        if self._offloading is None:
            await require_no_store(self._ledgers)
            return False
        store = self._offloading.store
        uploads = await uploads_of(store, ledger_id)
        if uploads and info.entries == UNKNOWN_ENTRIES:
            raise LedgerFenced("another owner has closed it")
        found = await best_of(store, uploads, partial(_holds, info), verify=True)
        if found is None:
            await _require_absent(store, self._ledgers, ledger_id)
            return False
        is_named = info.offload is not None and info.offload.name == found.upload.name
        if not is_named and found.upload.generation == await store.generation():
            found = await self._copied(self._offloading, found)
        await store.ensure_marker()
        # The deletion lag has begun long ago.
        offload = found.info(info.closed_ms, on_bookies=not is_lost).offload
        moved = replace(info, size_bytes=found.contents.entry_bytes, offload=offload)
        await self._update(partial(with_moved, moved))
        await delete_doomed(self._owned, self._ledgers)
        topic = self._owned.record.name
        _log.warning("%s: ledger %d was found as %s", topic, ledger_id, found.upload.key)
        return True

    async def _copied(self, offloading: Offloading, found: FoundObject) -> FoundObject:
        """Copy the object to a new key, because its uploader may be about to delete it (O3)."""
        store, upload, loop = offloading.store, found.upload, asyncio.get_running_loop()
        name = await offloading.cleaner.new_name(upload.ledger_id)
        target = await store.object(upload.ledger_id, name)

        async def parts(timeout: asyncio.Timeout) -> AsyncIterator[bytes]:
            for offset in range(0, upload.size_bytes, store.limits.block_bytes):
                yield await store.objects.get(upload.key, offset, store.limits.block_bytes)
                if not timeout.expired():
                    timeout.reschedule(loop.time() + store.limits.timeout_s)

        try:
            async with store.uploads:
                async with within(store.limits.timeout_s, store.objects) as timeout:
                    await store.objects.put(
                        target.key, SizedParts(parts(timeout), upload.size_bytes)
                    )
                index = await target.verify(upload.size_bytes, store.throttle.spend)
        except BaseException:
            offloading.cleaner.failed(upload.ledger_id, name)
            raise
        copy = Upload(upload.ledger_id, name, target.key, upload.size_bytes)
        return FoundObject(copy, target, index)


def with_moved(moved: LedgerInfo, record: TopicRecord) -> TopicRecord:
    """Return the record with the object that was found, unless the ledger has left the bookies."""
    now = record.ledger(moved.ledger_id)
    if now is None or not now.on_bookies:
        return record
    return with_doomed(record.with_ledger(moved), [] if moved.on_bookies else [moved.ledger_id])


async def longer_object(
    ledgers: LedgerStore, offloading: Offloading | None, ledger_id: LedgerId, entries: int
) -> LedgerInfo | None:
    """Describe a recovered ledger from its object, if that has more than these entries.

    Call it after the recovery, because bookies record a restore before they respond. Raises
    RecoveryAborted if the store gives no certain answer.
    """
    async with _aborting_recovery(ledger_id):
        if offloading is None:
            if ledger_id < (await ledgers.fresh_ids.restorations()).end:
                await require_no_store(ledgers)
            return None
        if ledger_id >= (await Restorations(ledgers.metadata).read()).end:
            return None
        metadata = (await ledgers.open(ledger_id)).metadata
        if metadata.properties == RESTORED_PROPERTIES:
            return None
        store = offloading.store
        uploads = await uploads_of(store, ledger_id)
        found = await best_of(store, uploads, lambda index: index.end_entry > entries, verify=True)
        if found is not None:
            await store.ensure_marker()
            return found.info(ledgers.clock.wall_ms())
        if not uploads and entries <= metadata.fragments[-1].first_entry:
            await _require_absent(store, ledgers, ledger_id)  # the bookies may have deleted it
        return None


@asynccontextmanager
async def _aborting_recovery(ledger_id: LedgerId) -> AsyncIterator[None]:
    try:
        yield
    except _UNCERTAIN as error:
        raise RecoveryAborted(
            f"cannot find the end of ledger {ledger_id}, which may have been offloaded after the"
            f" backup of the metadata: {_reason(ledger_id, error)}"
        ) from error


def _reason(ledger_id: LedgerId, error: Exception) -> str:
    """Return the text for clients, and log the details that name the store."""
    if isinstance(error, ObjectStoreError):
        _log.warning("cannot search for an object of ledger %d: %s", ledger_id, error)
    return Failure.of(error).summary


async def require_no_store(ledgers: LedgerStore) -> None:
    """Raise NotSupported if the cluster offloads. It is for a broker without a store."""
    if await ObjectStoreRepository(ledgers.metadata).read() is not None:
        raise NotSupported("this broker has no object store; start all brokers with --object-store")


async def _require_absent(store: OffloadStore, ledgers: LedgerStore, ledger_id: LedgerId) -> None:
    """Raise EntryUnknown until the object has been missing for long enough (O4)."""
    has_marker = await ObjectStoreRepository(ledgers.metadata).read() is not None
    if has_marker and not await store.is_lost((await store.object(ledger_id, "any")).key):
        raise EntryUnknown(
            "the object store has no object of it so far; that is certain after"
            f" {store.limits.missing_object_s:g} s (offload.missing_object_s)"
        )


def _holds(info: LedgerInfo, index: ObjectIndex) -> bool:
    first_ordinal = index.blocks[0].first.first_ordinal
    return index.end_entry == info.entries and info.first_ordinal in (0, first_ordinal)
