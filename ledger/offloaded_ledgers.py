"""Moves the closed ledgers of one topic between the bookies and the object store (O1, O2)."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from ledger.compacted_store import Update
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import LedgerStore
from ledger.offload.cleaner import ObjectCleaner
from ledger.offload.layout import ObjectBuilder, ObjectDamaged, Summarize
from ledger.offload.reader import check_matches
from ledger.offload.store import OffloadStore
from ledger.offload.transfer import entries_of
from ledger.topic_record import OwnedTopic
from magnetar.ids import EntryId, LedgerId
from metadata.offloads import Offload
from metadata.topics import LedgerInfo, TopicRecord
from serverlib.runtime.object_store import ObjectNotFound


@dataclass(frozen=True, slots=True)
class Offloading:
    """A broker's object store. A broker without one has None instead."""

    store: OffloadStore
    cleaner: ObjectCleaner


class OffloadedLedgers:
    """The steps of offloading a ledger. They raise LedgerError or MetadataError."""

    def __init__(
        self, owned: OwnedTopic, ledgers: LedgerStore, offloading: Offloading, update: Update
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._store = offloading.store
        self._cleaner = offloading.cleaner
        self._update = update

    async def upload(self, info: LedgerInfo, summarize: Summarize) -> None:
        """Copy a closed ledger to the store, verify the copy, and record it (O1)."""
        store, ledger_id = self._store, info.ledger_id
        topic, block_bytes = self._owned.record.name, store.limits.block_bytes
        builder = ObjectBuilder(ledger_id, topic, EntryId(0), block_bytes, summarize)
        name = await self._cleaner.new_name(ledger_id)
        target = await store.object(ledger_id, name)
        entries = entries_of(await self._ledgers.open(ledger_id), EntryId(0), info.entries)
        try:
            index = await target.upload(builder, entries, store.throttle.spend, info.size_bytes)
        except BaseException:
            self._cleaner.failed(ledger_id, name)
            raise
        now_ms = self._ledgers.clock.wall_ms()
        offload = Offload(name, index.object_bytes, now_ms, index.blocks[0].first, index.last)
        # After an error here, the record may name the object. Only the sweep may delete it then.
        await self._change(
            ledger_id,
            lambda now: replace(
                now,
                size_bytes=index.entry_bytes,
                first_ordinal=offload.first.first_ordinal,
                offload=offload,
            ),
        )
        if self._owned.record.ledger(ledger_id) is None:  # trimmed during the upload
            self._cleaner.removed([ledger_id])
        store.counters.uploaded_ledgers += 1
        store.counters.uploaded_bytes += offload.size_bytes

    async def verify(self, info: LedgerInfo) -> None:
        """Check a ledger's object again. If it is missing or damaged, the ledger loses its offload.

        It keeps its offload unless the bookies return every entry, because the next read of the
        object may be right.
        """
        assert info.offload is not None and info.on_bookies
        await self._store.check_marker()
        source = await self._store.object(info.ledger_id, info.offload.name)
        try:
            index = await source.verify(info.offload.size_bytes, self._store.throttle.spend)
            check_matches(index, info)
        except ObjectDamaged, ObjectNotFound:
            ledger = await self._ledgers.open(info.ledger_id)
            async for bodies in entries_of(ledger, EntryId(0), info.entries):
                await self._store.throttle.spend(sum(map(len, bodies)))
            await self._change(info.ledger_id, lambda now: replace(now, offload=None))
            self._cleaner.failed(info.ledger_id, info.offload.name)
            raise

    async def free_bookies(self, info: LedgerInfo) -> None:
        """Delete the bookies' copy of a ledger whose object was just verified (O2)."""
        assert info.offload is not None and info.on_bookies
        freed = replace(info.offload, on_bookies=False)

        def changed(record: TopicRecord) -> TopicRecord:
            now = record.ledger(info.ledger_id)
            if now is None or now.offload != info.offload:
                return record
            return with_doomed(record.with_ledger(replace(now, offload=freed)), [info.ledger_id])

        await self._update(changed)
        await delete_doomed(self._owned, self._ledgers)

    async def _change(
        self, ledger_id: LedgerId, change: Callable[[LedgerInfo], LedgerInfo]
    ) -> None:
        def changed(record: TopicRecord) -> TopicRecord:
            info = record.ledger(ledger_id)
            return record if info is None else record.with_ledger(change(info))

        await self._update(changed)
