"""Names the places that an erasure does not reach, and that may have deleted messages."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from broker.service.administration.erasure.dead_letter_topics import DeadLetterSearch
from broker.service.broker import Broker
from ledger.backup.manifest import BackedUpLedger
from ledger.backup.repository import BackupRepository
from ledger.driver import DELETIONS_AT_ONCE
from ledger.offload.cleaner import Leftovers
from magnetar.admin.erasure_values import PossibleCopy
from magnetar.concurrency.together import for_each
from magnetar.errors import InvalidArgument, InvalidFrame, LedgerError, LedgerNotFound, StorageError
from magnetar.ids import LedgerId
from magnetar.topic import TopicName
from metadata.cluster import read_cluster
from metadata.ledgers import LedgerRepository
from metadata.original import OriginalRepository
from metadata.peers import PeerRepository
from metadata.spilled_ledgers import SpilledLedgers
from metadata.store import MetadataStore
from metadata.topics import all_topics
from metadata.unclaimed_ledgers import UnclaimedLedgers
from serverlib.in_turns import in_turns
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError

MAX_NAMES: Final = 1_000
"""The number of places of one kind that are named. A last row counts the others."""
REMEDIES: Final = {
    "topic": "it exists, so its messages stay; if they must go, delete it and erase again",
    "backup": "delete it; `magnetar backup --keep 1` deletes this cluster's older backups",
    "peer": "delete the messages there, and erase there",
    "dead-letter topic": "delete it, and erase again",
    "unclaimed ledger": "run `magnetar admin ledgers drop`, and erase again",
    "orphaned ledger": "run `magnetar fsck`, follow its advice, and erase again",
    "generation of objects": "erase in its cluster, or run `magnetar admin ledgers take-over`",
}


class CopySearch:
    """One search. Call `note_ledgers`, then `read_topics`, and then the other methods.

    With a `topic`, the backups and dead-letter topics that only concern others are left out.
    """

    def __init__(self, broker: Broker, store: MetadataStore, topic: TopicName | None) -> None:
        self._broker = broker
        self._store = store
        self._topic = topic
        self._dead_letters = DeadLetterSearch(broker, topic)
        self._earlier: list[LedgerId] = []
        self._in_use: set[LedgerId] = set()

    async def note_ledgers(self) -> None:
        """List the ledgers now, so that those that are about to join a topic have done so later."""
        self._earlier = [one async for one in LedgerRepository(self._store).list()]

    async def read_topics(self) -> None:
        async for record in all_topics(self._store):
            if not record.deleting:
                self._in_use.update({*record.every_ledger}.difference(record.doomed_ledgers))
                self._in_use.update(one.ledger_id for one in record.ledgers)
                self._dead_letters.add(record)

    def is_in_use(self, ledger_id: LedgerId) -> bool:
        return ledger_id in self._in_use

    async def copies(self, objects: Leftovers) -> tuple[PossibleCopy, ...]:
        """Return the places. Raises MagnetarError if one kind of them cannot be listed."""
        unclaimed = {*await UnclaimedLedgers(self._store).list(), *objects.unclaimed}
        exists = self._topic is not None and await self._broker.catalog.find(self._topic)
        return (
            *_rows("topic", [self._topic.full] if self._topic and exists else []),
            *_rows("backup", await self._backups()),
            *_rows("peer", (await PeerRepository(self._store).get())[0].peers),
            *_rows("dead-letter topic", await self._dead_letters.names()),
            *_rows("unclaimed ledger", map(str, unclaimed)),
            *_rows("orphaned ledger", map(str, await self._orphans())),
            *_rows("generation of objects", objects.generations),
        )

    async def _orphans(self) -> list[LedgerId]:
        """Return the ledgers with entries that no topic lists (R21), and so none has deleted."""
        spilled = await SpilledLedgers(self._store).all()
        found: list[LedgerId] = []

        async def check(ledger_id: LedgerId) -> None:
            try:
                has_entries = (await self._broker.ledgers.preview(ledger_id)).last_entry >= 0
            except (LedgerError, InvalidFrame) as error:
                has_entries = not isinstance(error, LedgerNotFound)
            if has_entries:
                found.append(ledger_id)

        unlisted = [x async for x in in_turns(self._earlier) if x not in self._in_use]
        await for_each(check, [x for x in unlisted if x not in spilled], DELETIONS_AT_ONCE)
        return found

    async def _backups(self) -> list[str]:
        runner = self._broker.parts.backups
        if not runner.has_store:
            record = await runner.records.read()
            last = record.complete or record.latest
            return [f"{last.backup_id} and earlier ones, in another store"] if last else []
        try:
            return await self._backups_in(runner.repository(), await runner.series())
        except ObjectStoreError as error:
            raise StorageError(
                f"the bookies and the objects are erased, but the backups cannot be listed:"
                f" {error}; repair their store, and erase again"
            ) from error

    async def _backups_in(self, repository: BackupRepository, own_series: str) -> list[str]:
        """Return the backups of this cluster and of its original that have a deleted ledger."""
        clusters = [(await read_cluster(self._store)).cluster_id]
        if (original := await OriginalRepository(self._store).read()) is not None:
            clusters.append(original.cluster_id)
        listing = await repository.list()
        found = [f"{one} (unreadable)" for one in listing.unreadable]
        explained: set[LedgerId] = set()
        for summary in listing.backups:
            if not summary.series.startswith(tuple(clusters)):
                continue
            try:
                ledgers = (await repository.read_manifest(summary)).ledgers
            except InvalidFrame, ObjectNotFound:
                found.append(summary.backup_id)
                continue
            is_own = summary.series == own_series
            explained.update(one.ledger_id for one in ledgers if is_own)
            if any([self._may_be_deleted(one, is_own) async for one in in_turns(ledgers)]):
                found.append(summary.backup_id)
        if (await repository.segments(own_series)).keys() - explained - self._in_use:
            found.append(f"an unfinished one of the series {own_series}")
        return found

    def _may_be_deleted(self, ledger: BackedUpLedger, is_own: bool) -> bool:
        """The same id can mean another ledger in a series from before a restore."""
        if not ledger.entries or (is_own and ledger.ledger_id in self._in_use):
            return False
        with suppress(InvalidArgument):
            return self._topic in (None, TopicName.parse(ledger.topic).base)
        return True


def _rows(kind: str, names: Iterable[str]) -> list[PossibleCopy]:
    shown = sorted(names)
    if len(shown) > MAX_NAMES:
        shown[MAX_NAMES:] = [f"{len(shown) - MAX_NAMES:,} more"]
    return [PossibleCopy(kind, name, REMEDIES[kind]) for name in shown]
