"""Runs one erasure (R28). It succeeds only if each step has confirmed its part.

1. Finish the deletions that brokers have begun, so that no deleted ledger has a record.
2. Have each bookie of the cluster erase the ledgers that have no record.
3. Delete the objects that no topic needs.
4. Name the places that may still have copies.

It covers all that was deleted before it began. Nothing records which ledgers a deleted topic had,
so it cannot be limited to one topic.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from broker.service.administration.erasure.copies import CopySearch
from broker.service.administration.erasure.pending import finish_deletions
from broker.service.broker import Broker
from ledger.erasure_call import EraseReply
from ledger.offload.cleaner import Leftovers
from magnetar.admin.erasure_values import Erasure
from magnetar.errors import MagnetarError, NotEnoughBookies, NotSupported, StorageError
from magnetar.ids import BookieId
from magnetar.topic import TopicName
from metadata.bookies import BookieRepository
from metadata.ledgers import LedgerRepository
from metadata.offloads import ObjectStoreRepository
from metadata.store import MetadataStore

SHOWN_FAILURES: Final = 5


class ErasureSteps:
    """The work of an erasure, which any broker can do."""

    def __init__(
        self,
        broker: Broker,
        store: MetadataStore,
        resume_deletion: Callable[[str], Awaitable[None]],
    ) -> None:
        self._broker = broker
        self._store = store
        self._resume_deletion = resume_deletion

    async def run(self, topic: TopicName | None) -> Erasure:
        """Erase what is deleted. Raises MagnetarError if anything of it may be left."""
        # A replica of the metadata can lack a deletion, but cannot lag behind this session's write.
        await LedgerRepository(self._store).allocate()
        bookies = await self._all_bookies()
        await self._require_object_store()
        await finish_deletions(self._broker, self._store, self._resume_deletion)
        search = CopySearch(self._broker, self._store, topic)
        await search.note_ledgers()
        replies = await self._erase_on(bookies)
        offloading = self._broker.parts.offloading
        objects = await offloading.cleaner.erase() if offloading else Leftovers()
        await search.read_topics()
        if kept := [one for one in objects.inherited if not search.is_in_use(one.ledger_id)]:
            raise StorageError(
                f"{len(kept):,} objects of deleted ledgers, such as {kept[0].key}, are from before"
                " a restore, and the original cluster may need them; if that is gone, run"
                " `magnetar admin ledgers take-over`"
            )
        return Erasure(
            bookies=len(bookies),
            rewritten_files=sum(one.rewritten_files for one in replies),
            copied_bytes=sum(one.copied_bytes for one in replies),
            deleted_objects=objects.deleted_objects,
            copies=await search.copies(objects),
        )

    async def _all_bookies(self) -> Sequence[BookieId]:
        """Return every bookie that has a disk in this cluster, because any may have old copies."""
        repository = BookieRepository(self._store)
        known = await repository.known()
        running = {one.bookie_id for one in await repository.list()}
        if away := [one for one in known if one not in running]:
            raise NotEnoughBookies(
                f"{len(away)} of {len(known)} bookies are not running: {', '.join(away)}; start"
                " them, or destroy their disks and run `magnetar cluster decommission`"
            )
        return known

    async def _require_object_store(self) -> None:
        has_objects = await ObjectStoreRepository(self._store).read() is not None
        if has_objects and self._broker.parts.offloading is None:
            raise NotSupported(
                f"the cluster has offloaded ledgers, but broker {self._broker.settings.broker_id}"
                " has no object store; start all brokers with --object-store"
            )

    async def _erase_on(self, bookies: Sequence[BookieId]) -> list[EraseReply]:
        replies: list[EraseReply] = []
        failures: list[str] = []

        async def erase(bookie: BookieId) -> None:
            try:
                replies.append(await self._broker.ledgers.erase_on(bookie))
            except MagnetarError as error:
                failures.append(f"bookie {bookie}: {error}")

        await asyncio.gather(*map(erase, bookies))
        if failures:
            shown = sorted(failures)[:SHOWN_FAILURES]
            if len(failures) > len(shown):
                shown.append(f"{len(failures) - len(shown)} more bookies have failed")
            raise StorageError("; ".join(shown))
        return replies
