"""Fills an empty cluster from a backup (B5). Its bookies must run, and no broker.

Ledgers keep their ids, so messages keep theirs. The cluster keeps its own id and keys, and with
them its own folder in an object store.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final

from ledger.backup.manifest import BackedUpLedger, Manifest, Summary
from ledger.backup.mirror import AT_ONCE, topics_in
from ledger.backup.repository import BackupRepository
from ledger.driver import LedgerStore
from ledger.fresh_id import ReservedId
from ledger.offload.layout import ObjectBuilder, Summarize
from ledger.offload.store import OffloadStore
from ledger.offload.transfer import Pace, unpaced
from ledger.quorum import Quorums
from ledger.run_writer import SequentialWriter
from magnetar.concurrency.together import for_each
from magnetar.errors import (
    AlreadyExists,
    LedgerNotFound,
    NotFound,
    NotSupported,
    ResourceExists,
    ResourceInUse,
)
from magnetar.ids import EntryId, LedgerId
from metadata import paths
from metadata.backups import unfinished_restore
from metadata.brokers import BrokerRepository
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.cluster import read_cluster
from metadata.ledgers import LedgerRepository, LedgerState
from metadata.levels import LEVEL
from metadata.offloads import ObjectStoreRepository, Offload
from metadata.records import encode_record
from metadata.restorations import Restorations
from metadata.store import MetadataStore
from metadata.topics import TopicRecord, TopicRepository, all_topics

LEDGERS_AT_ONCE: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreTarget:
    """The cluster to fill. Without `offload`, offloaded ledgers go to the bookies too."""

    metadata: MetadataStore
    ledgers: LedgerStore
    offload: OffloadStore | None
    summarize: Summarize
    quorums_of: Callable[[str], Awaitable[Quorums]]
    """Returns the quorums for a topic's ledgers. Its policies are restored by then."""


class Restore:
    """One restore. If it is interrupted, no broker starts until it was run again."""

    def __init__(
        self,
        repository: BackupRepository,
        summary: Summary,
        manifest: Manifest,
        target: RestoreTarget,
        pace: Pace = unpaced,
    ) -> None:
        self._repository = repository
        self._summary = summary
        self._manifest = manifest
        self._target = target
        self._store = target.metadata
        self._pace = pace
        self._offloads: dict[LedgerId, Offload] = {}
        self.restored_ledgers = 0

    async def run(self) -> None:
        """Raises ResourceInUse or ResourceExists before any change, and otherwise any error."""
        await self._begin()
        await self._write_nodes()
        topics = [one for one in topics_in(self._manifest.nodes) if _has_offloads(one)]
        offloaded = {
            info.ledger_id for one in topics for info in one.ledgers if not info.on_bookies
        }

        async def restore(ledger: BackedUpLedger) -> None:
            if ledger.lost:
                pass  # its topic reports the same loss as before
            elif self._target.offload is not None and ledger.ledger_id in offloaded:
                await self._to_store(ledger, self._target.offload)
            else:
                await self._to_bookies(ledger)
            self.restored_ledgers += 1

        await for_each(restore, self._manifest.ledgers, LEDGERS_AT_ONCE)
        await for_each(self._replace_offloads, topics, AT_ONCE)
        if self._offloads:  # or the sweep would take a leftover for an unclaimed ledger (O8)
            await ObjectStoreRepository(self._store).note_known(max(self._offloads) + 1)
        with suppress(NotFound):
            await delete_settled(self._store, paths.UNFINISHED_RESTORE)

    async def _begin(self) -> None:
        store, summary = self._store, self._summary
        if summary.level > LEVEL:
            raise NotSupported(f"backup {summary.backup_id} is from a newer release; upgrade first")
        await read_cluster(store)
        await self._require_no_broker()
        if (unfinished := await unfinished_restore(store)) == summary.backup_id:
            return
        if unfinished is not None:
            raise ResourceExists(
                f"the restore of backup {unfinished} is unfinished; finish that one, or start with"
                " empty disks"
            )
        async for topic in all_topics(store):
            raise ResourceExists(f"the cluster has topics, such as {topic.name}; use an empty one")
        # Bookies take a ledger above the counter for a sign of restored metadata.
        await LedgerRepository(store).skip_to(LedgerId(summary.next_ledger_id))
        now_ms = max(self._target.ledgers.clock.wall_ms(), summary.moment_ms)
        await Restorations(store).note_whole(now_ms)
        value = encode_record({"backup": summary.backup_id})
        await create_settled(store, paths.UNFINISHED_RESTORE, value)
        await self._require_no_broker()

    async def _require_no_broker(self) -> None:
        if brokers := await BrokerRepository(self._store).list():
            names = ", ".join(one.broker_id for one in brokers)
            raise ResourceInUse(f"brokers are running ({names}); stop them, but not the bookies")

    async def _write_nodes(self) -> None:
        store, nodes = self._store, self._manifest.nodes

        async def write(path: str) -> None:
            try:
                await create_settled(store, path, nodes[path])
            except AlreadyExists:
                if (found := await store.get(path)).value != nodes[path]:
                    await put_settled(store, path, nodes[path], found.version)

        def depth(path: str) -> int:
            return path.count("/")

        for _, level in groupby(sorted(filter(paths.is_backed_up, nodes), key=depth), depth):
            await for_each(write, level, AT_ONCE)

    async def _to_bookies(self, ledger: BackedUpLedger) -> None:
        ledgers, records = self._target.ledgers, LedgerRepository(self._store)
        with suppress(LedgerNotFound):
            metadata, _ = await records.get(ledger.ledger_id)
            if metadata.state is LedgerState.CLOSED and metadata.last_entry + 1 == ledger.entries:
                return await self._pace(ledger.size_bytes)
            # Not by recovery, whose fence would last. The new writer sends the same entries.
            await records.delete(ledger.ledger_id)
        quorums = await self._target.quorums_of(ledger.topic)
        reserved = ReservedId(ledger.ledger_id, ledgers.fresh_ids.connection)
        writer = SequentialWriter(await ledgers.create(quorums, ledger.properties, reserved))
        assert writer.ledger_id == ledger.ledger_id
        try:
            async for bodies in self._repository.entries(self._summary.series, ledger, self._pace):
                for body in bodies:
                    await writer.write(body)
            await writer.close()
        except BaseException:
            writer.abandon("the restore has stopped")
            raise

    async def _to_store(self, ledger: BackedUpLedger, store: OffloadStore) -> None:
        name = await store.new_name()
        builder = ObjectBuilder(
            ledger.ledger_id,
            ledger.topic,
            EntryId(0),
            store.limits.block_bytes,
            self._target.summarize,
        )
        entries = self._repository.entries(self._summary.series, ledger, self._pace)
        target = await store.object(ledger.ledger_id, name)
        index = await target.upload(builder, entries, entry_bytes=ledger.size_bytes)
        self._offloads[ledger.ledger_id] = Offload(
            name,
            index.object_bytes,
            self._target.ledgers.clock.wall_ms(),
            index.blocks[0].first,
            index.last,
            on_bookies=False,
        )

    async def _replace_offloads(self, topic: TopicRecord) -> None:
        """Make the topic name this cluster's objects, and none of the original's."""
        topics = TopicRepository(self._store, lambda: LEVEL)
        record, version = await topics.get(topic.name)
        infos = (replace(one, offload=self._offloads.get(one.ledger_id)) for one in record.ledgers)
        # The original's pending deletions name freed ledgers, which may be on the bookies here.
        await topics.update(replace(record, ledgers=tuple(infos), doomed_ledgers=()), version)


def _has_offloads(record: TopicRecord) -> bool:
    return any(info.offload for info in record.ledgers)
