"""The work of a bookie that rejoins after a restart, a lost session or a metadata restore."""

from bookie.repair.worklist import Worklist
from bookie.storage import BookieStorage
from ledger.repair.assembly import RepairParts
from ledger.repair.plan import Copy, copies_of
from magnetar.ids import BookieId, EntryId, LedgerId
from metadata.batching import in_batches
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import UnclaimedLedgers


class Rejoining:
    """Fetches missed entries after downtime, and reports unknown ledgers after a metadata restore.

    Its methods raise MetadataError.
    """

    def __init__(self, bookie_id: BookieId, storage: BookieStorage, parts: RepairParts) -> None:
        self._bookie_id = bookie_id
        self._storage = storage
        self._parts = parts
        self._worklist = Worklist(
            "catching up", self._complete_ends, storage.background, parts.limits
        )
        self._session_id: int | None = None

    async def catch_up(self) -> None:
        """Fetch the last entries of ledgers that were closed while this bookie was down.

        A writer may close a ledger before it notices that the bookie is down. The ledger is then
        not marked as under-replicated, so re-replication would skip it. Ledgers of which this disk
        has no entry are left to the audit.
        """
        session_id = self._parts.store.session_id
        if session_id != self._session_id and not self._storage.states.node_state.in_limbo:
            await self._storage.indexer.write_waiting()
            stored = await self._storage.files.usage.ledgers(self._storage.background.begin())
            self._worklist.replace(reversed(stored))
            self._session_id = session_id
        await self._worklist.work()

    async def _complete_ends(self, ledger_id: LedgerId) -> None:
        metadata, _ = await self._parts.records.get(ledger_id)
        own = copies_of(metadata, metadata.last_entry, self._bookie_id)
        await self._storage.index.prefetch_ledger(ledger_id)
        incomplete = [copy for copy in own if not self._has_end(ledger_id, copy)]
        await self._parts.copier.fill_ends(metadata, incomplete)

    def _has_end(self, ledger_id: LedgerId, copy: Copy) -> bool:
        end = filter(copy.includes, range(max(copy.first, copy.tail), copy.last + 1))
        return all(
            self._storage.index.locate(ledger_id, EntryId(entry_id), max_entries=1, max_bytes=0)
            for entry_id in end
        )

    async def report_unclaimed(self) -> None:
        """After a metadata restore, report the ledgers on this disk that have no metadata any more.

        Then record in the metadata store that this bookie's report is complete. See
        `ledger.repair.restored`.
        """
        restored = await Restorations(self._parts.store).read()
        unclaimed = UnclaimedLedgers(self._parts.store)
        if not restored.end or await unclaimed.reported_below(self._bookie_id) >= restored.end:
            return
        newer = filter(restored.may_lack, await self._storage.ledger_ids())
        async for ledger_id, exists in in_batches(self._parts.records.exists, newer):
            if not exists:
                await unclaimed.report(ledger_id)
        await unclaimed.finish_reporting(self._bookie_id, restored.end)
