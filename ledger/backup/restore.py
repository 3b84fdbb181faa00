"""Fills an empty cluster from a backup (B5). Its bookies must run, and no broker.

Ledgers keep their ids, so messages keep theirs. The cluster keeps its own id and keys, and with
them its own folder in an object store. Every step can be repeated, so a later run continues an
interrupted one.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from typing import Final

from ledger.backup.manifest import BackedUpLedger, Manifest, Summary
from ledger.backup.mirror import AT_ONCE, topics_in
from ledger.backup.original import note_original
from ledger.backup.repository import BackupRepository
from ledger.backup.restore_checks import require_no_broker, require_restorable_into, require_space
from ledger.backup.restore_reader import BackupReader, Retries
from ledger.driver import LedgerStore
from ledger.offload.layout import ObjectBuilder, ObjectDamaged, ObjectIndex, Summarize
from ledger.offload.store import OffloadStore, Upload
from ledger.offload.transfer import within
from ledger.quorum import Quorums
from magnetar.concurrency.together import for_each
from magnetar.errors import (
    AlreadyExists,
    InvalidArgument,
    LedgerNotFound,
    NotFound,
    ResourceInUse,
)
from magnetar.ids import EntryId, LedgerId
from metadata import paths
from metadata.backups import unfinished_restore
from metadata.brokers import BrokerRepository
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.ledgers import RESTORED_PROPERTIES, LedgerRepository
from metadata.offloads import ObjectStoreRepository, Offload
from metadata.records import encode_record
from metadata.restorations import Restorations
from metadata.store import MetadataStore
from metadata.topics import TopicRecord, TopicRepository
from serverlib.runtime.object_store import ObjectNotFound

LEDGERS_AT_ONCE: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreTarget:
    """The cluster to fill. Without `offload`, offloaded ledgers go to the bookies too."""

    metadata: MetadataStore
    ledgers: LedgerStore
    offload: OffloadStore | None
    summarize: Summarize
    quorums_of: Callable[[str], Awaitable[Quorums]]
    """Returns the quorums for a topic's ledgers. It is called before anything is restored."""


async def mark_unfinished(store: MetadataStore, backup_id: str) -> int:
    """Keep brokers from starting, and make an earlier run stop. Return the node's version."""
    value = encode_record({"backup": backup_id})
    with suppress(AlreadyExists):
        return await create_settled(store, paths.UNFINISHED_RESTORE, value)
    found = await store.get(paths.UNFINISHED_RESTORE)
    if (other := await unfinished_restore(store)) != backup_id:
        raise ResourceInUse(f"a restore of backup {other} has just begun; let it finish")
    return await put_settled(store, paths.UNFINISHED_RESTORE, value, found.version)


def offloaded_only(manifest: Manifest) -> set[LedgerId]:
    """Return the ledgers that the original had in its object store, and not on its bookies."""
    topics = topics_in(manifest.nodes)
    return {info.ledger_id for one in topics for info in one.ledgers if not info.on_bookies}


class Restore:
    """One restore of a manifest from `read_restorable` or `read_intact`.

    If it is interrupted, no broker starts until it was run again.
    """

    def __init__(
        self,
        repository: BackupRepository,
        summary: Summary,
        manifest: Manifest,
        target: RestoreTarget,
        retries: Retries | None = None,
    ) -> None:
        retries = retries or Retries(target.ledgers.clock, 0)
        self._reader = BackupReader(repository, summary, retries)
        self._summary = summary
        self._manifest = manifest
        self._target = target
        self._store = target.metadata
        self._records = LedgerRepository(target.metadata)
        self._retried = retries.run
        self._for_store = offloaded_only(manifest) if target.offload else set()
        self._for_store -= {ledger.ledger_id for ledger in manifest.ledgers if ledger.lost}
        self._offloads: dict[LedgerId, Offload] = {}
        self._read_bytes: dict[LedgerId, int] = {}
        self._done_bytes = 0
        self._is_checked = False
        self._version: int | None = None
        self.restored_ledgers = 0

    @property
    def has_begun(self) -> bool:
        """Whether the checks have passed, and the target was changed."""
        return self._version is not None

    @property
    def restored_bytes(self) -> int:
        """How many of the backup's bytes are restored, or are being written."""
        return self._done_bytes + sum(self._read_bytes.values())

    async def run(self) -> None:
        """Restore the backup. An error before `has_begun` has changed nothing."""
        if not self._is_checked:
            await self.check()
        await self._begin()
        if self._for_store and (offload := self._target.offload):
            await self._retried(offload.ensure_marker)
        await self._write_nodes()
        await for_each(self._restore, self._manifest.ledgers, LEDGERS_AT_ONCE)
        topics = filter(_names_objects, topics_in(self._manifest.nodes))
        await for_each(
            lambda one: self._retried(partial(self._replace_offloads, one.name)), topics, AT_ONCE
        )
        if self._offloads:  # or the sweep would take a leftover for an unclaimed ledger (O8)
            objects = ObjectStoreRepository(self._store)
            await self._retried(partial(objects.note_known, max(self._offloads) + 1))
        await self._retried(self._confirm)
        await self._retried(partial(note_original, self._store, self._summary, self._manifest))
        await self._retried(self._finish)

    async def check(self) -> None:
        """Raise an error unless the target is empty and large enough. `run` does that too."""
        store, target = self._store, self._target
        is_resumed = await require_restorable_into(store, self._summary.backup_id)
        if target.offload is not None:
            await target.offload.check_marker()
        elif await ObjectStoreRepository(store).read() is not None:
            raise InvalidArgument("the restore has begun with an --object-store; give it again")
        left = {one.ledger_id: one for one in self._manifest.ledgers if one.segments}

        async def look(ledger: BackedUpLedger) -> None:
            if (stored := await self._stored_entries(ledger)) is not None:
                self._for_store.discard(ledger.ledger_id)  # an earlier run had no object store
            if stored == ledger.entries:
                del left[ledger.ledger_id]

        await for_each(look, [*left.values()] if is_resumed else [], AT_ONCE)
        bookies, sizes = target.ledgers.bookies.writable(), []
        for ledger in (one for one in left.values() if one.ledger_id not in self._for_store):
            quorums = (await target.quorums_of(ledger.topic)).fitted(len(bookies))
            sizes.append((ledger.size_bytes, quorums.write_quorum))
        require_space(sizes, [(one.free_bytes, one.total_bytes) for one in bookies])
        self._is_checked = True

    async def _begin(self) -> None:
        version = await mark_unfinished(self._store, self._summary.backup_id)
        if version == 0 and await self._retried(self._was_used):
            await delete_settled(self._store, paths.UNFINISHED_RESTORE, version)
            raise ResourceInUse("a broker or another restore has just used the target; try again")
        self._version = version
        await self._retried(partial(require_no_broker, self._store))
        await self._retried(self._note_restoration)

    async def _was_used(self) -> bool:
        """Look again, because the target was not reserved during `check`."""
        return bool(await self._records.next_id() or await BrokerRepository(self._store).list())

    async def _note_restoration(self) -> None:
        """Record the restore once, so that all runs write objects of the same generation."""
        restorations = Restorations(self._store)
        # Bookies take a ledger above the counter for a sign of restored metadata.
        await self._records.skip_to(LedgerId(self._summary.next_ledger_id))
        if end := (await restorations.read()).end:
            await self._records.skip_to(end)
        else:
            now_ms = self._target.ledgers.clock.wall_ms()
            await restorations.note_whole(max(now_ms, self._summary.moment_ms))

    async def _confirm(self) -> None:
        """Raise ResourceInUse if another run has taken over. Brokers may run once it has ended."""
        with suppress(NotFound):
            if (await self._store.get(paths.UNFINISHED_RESTORE)).version == self._version:
                return
        raise ResourceInUse("another `magnetar restore` has taken over; let that one finish")

    async def _finish(self) -> None:
        with suppress(NotFound):
            await delete_settled(self._store, paths.UNFINISHED_RESTORE, self._version)

    async def _write_nodes(self) -> None:
        store, nodes = self._store, self._manifest.nodes

        async def write(path: str) -> None:
            try:
                await create_settled(store, path, nodes[path])
            except AlreadyExists:
                if (found := await store.get(path)).value != nodes[path]:
                    await self._confirm()
                    await put_settled(store, path, nodes[path], found.version)

        def depth(path: str) -> int:
            return path.count("/")

        for _, level in groupby(sorted(filter(paths.is_backed_up, nodes), key=depth), depth):
            await for_each(lambda path: self._retried(partial(write, path)), level, AT_ONCE)

    async def _restore(self, ledger: BackedUpLedger) -> None:
        if ledger.lost and not ledger.segments:
            await self._retried(partial(self._leave_out, ledger))
        else:
            write = self._to_store if ledger.ledger_id in self._for_store else self._to_bookies
            await self._retried(partial(write, ledger))
        self._read_bytes.pop(ledger.ledger_id, None)
        self._done_bytes += ledger.size_bytes
        self.restored_ledgers += 1

    async def _entries(self, ledger: BackedUpLedger) -> AsyncIterator[Sequence[bytes]]:
        self._read_bytes[ledger.ledger_id] = 0
        async for entries in self._reader.entries(ledger):
            self._read_bytes[ledger.ledger_id] += sum(map(len, entries))
            yield entries

    async def _stored_entries(self, ledger: BackedUpLedger) -> int | None:
        try:
            return (await self._records.get(ledger.ledger_id))[0].last_entry + 1
        except LedgerNotFound:
            return None

    async def _leave_out(self, ledger: BackedUpLedger) -> None:
        """Leave a lost ledger without a record, so that its topic reports the loss.

        A log's damaged open ledger becomes empty instead, or its topic would not load.
        """
        stored = await self._stored_entries(ledger)
        if not ledger.entries or stored == ledger.entries:
            return
        record, _ = await TopicRepository(self._store).get(ledger.topic)
        if (info := record.ledger(ledger.ledger_id)) is not None and info.entries < 0:
            await self._to_bookies(replace(ledger, entries=0))
        elif stored is not None:  # an earlier run has left it closed and empty
            await self._confirm()
            await self._records.delete(ledger.ledger_id)

    async def _to_bookies(self, ledger: BackedUpLedger) -> None:
        stored = await self._stored_entries(ledger)
        if stored is None or stored < ledger.entries:
            await self._confirm()
            quorums = await self._target.quorums_of(ledger.topic)
            properties = ledger.properties or RESTORED_PROPERTIES
            await self._target.ledgers.write_whole(
                ledger.ledger_id, quorums, properties, self._entries(ledger)
            )

    async def _to_store(self, ledger: BackedUpLedger) -> None:
        store, ledger_id = self._target.offload, ledger.ledger_id
        assert store is not None
        name, index = await store.new_name(), None
        uploads = [one async for one in store.list(ledger_id)]
        await self._confirm()
        for upload in uploads:
            if index is None and (index := await self._if_whole(store, ledger, upload)):
                name = upload.name
            else:
                async with within(store.limits.timeout_s, store.objects):
                    await store.objects.delete(upload.key)
        if index is None:
            builder = ObjectBuilder(
                ledger_id,
                ledger.topic,
                EntryId(0),
                store.limits.block_bytes,
                self._target.summarize,
            )
            target = await store.object(ledger_id, name)
            entries = self._entries(ledger)
            index = await target.upload(builder, entries, entry_bytes=ledger.size_bytes)
        now_ms = self._target.ledgers.clock.wall_ms()
        self._offloads[ledger_id] = Offload(
            name, index.object_bytes, now_ms, index.blocks[0].first, index.last, on_bookies=False
        )

    async def _if_whole(
        self, store: OffloadStore, ledger: BackedUpLedger, upload: Upload
    ) -> ObjectIndex | None:
        """Return the index of an earlier attempt's object, if that can be used."""
        if upload.is_finished and upload.generation == await store.generation():
            source = await store.object(ledger.ledger_id, upload.name)
            with suppress(ObjectDamaged, ObjectNotFound):
                index = await source.verify(upload.size_bytes)
                return index if index.matches(ledger.ledger_id, range(ledger.entries)) else None
        return None

    async def _replace_offloads(self, name: str) -> None:
        """Make the topic name this cluster's objects, and none of the original's."""
        topics = TopicRepository(self._store)
        record, version = await topics.get(name)
        infos = (replace(one, offload=self._offloads.get(one.ledger_id)) for one in record.ledgers)
        below = record.offload_below if self._target.offload else 0
        # The original's pending deletions name freed ledgers, which may be on the bookies here.
        record = replace(record, ledgers=tuple(infos), offload_below=below, doomed_ledgers=())
        await self._confirm()
        await topics.update(record, version)


def _names_objects(record: TopicRecord) -> bool:
    return bool(record.offload_below) or any(info.offload for info in record.ledgers)
