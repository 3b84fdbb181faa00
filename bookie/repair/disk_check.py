"""Verifies every byte of a bookie's files, even the bytes that normal reads never touch.

The log and the index can each be repaired from the other. A damaged header or fence record in the
log is harmless while the index is intact. A damaged index is harmless while the log is intact. The
check aims to find damage while one of the two is still intact.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from bookie.compaction import Compactor
from bookie.damage_report import DamageReport
from bookie.log_files import file_name
from bookie.record import FileId
from bookie.repair.status import RepairStatus
from bookie.scan import Damage
from bookie.storage import BookieStorage
from ledger.repair.assembly import RepairParts
from ledger.repair.plan import Copy
from magnetar.errors import InvalidFrame, LedgerError
from magnetar.ids import BookieId
from serverlib.throttle import Throttle

_log = logging.getLogger(__name__)


class DiskCheck:
    """Verifies and repairs the index and the log files.

    Its methods raise StorageError and MetadataError.
    """

    def __init__(
        self,
        bookie_id: BookieId,
        storage: BookieStorage,
        compactor: Compactor,
        parts: RepairParts,
        status: RepairStatus,
        small_files: Callable[[], Awaitable[None]],
        damage: DamageReport,
    ) -> None:
        """Create the check.

        `small_files` verifies and repairs the bookie's other files, such as its cookie.
        """
        self._bookie_id = bookie_id
        self._storage = storage
        self._compactor = compactor
        self._parts = parts
        self._status = status
        self.small_files = small_files
        self._damage = damage
        self._tried: set[FileId] = set()

    async def replace_reported(self) -> None:
        """Replace the files in which the start or a read has found damage, without a scrub."""
        if self._storage.states.node_state.in_limbo:
            return  # such a file stays until the bookie has its entries again
        damaged = self._damage.files()
        self._tried &= damaged
        for file_id in sorted(damaged - self._tried):
            await self.log_file(file_id, Throttle(self._parts.clock, self._parts.limits.rate_bytes))
            self._tried.add(file_id)

    async def index(self, throttle: Throttle) -> None:
        """Verify the whole index. A damaged index is flagged, so that the node rebuilds it."""
        async for size_bytes in self._storage.background.begin().each(self._storage.index.verify()):
            await throttle.spend(size_bytes)

    async def log_file(self, file_id: FileId, throttle: Throttle) -> None:
        """Replace the file if any byte of it is damaged."""
        if not await self._is_damaged(file_id, throttle):
            return
        _log.error("%s is damaged and will be replaced; check the disk", file_name(file_id))
        self._status.damaged_files += 1
        await self._replace_damaged_entries(file_id)
        if not await self._compactor.rewrite(file_id):
            self._status.scrub_failures += 1
            _log.error("%s cannot be replaced yet; the next scrub tries again", file_name(file_id))

    async def _is_damaged(self, file_id: FileId, throttle: Throttle) -> bool:
        files = self._storage.files
        if file_id not in files:
            return False
        job = self._storage.background.begin()
        async for found in files.scan(file_id):
            if isinstance(found, Damage) or not found.is_intact:
                return True
            await throttle.spend(found.header.end - found.header.offset)
            await job.step(len(found.records))
        return False

    async def _replace_damaged_entries(self, file_id: FileId) -> None:
        """Replace the file's damaged entries with copies from other bookies, even in open
        ledgers.
        """
        storage = self._storage
        storage.indexer.write_all()
        storage.indexer.evict(0)  # the bookie would treat a cached entry as intact on disk
        async for ledger_id, entry_ids, location in storage.indexed_in(file_id):
            if await storage.files.is_damaged(location):
                with suppress(LedgerError, InvalidFrame):  # then the file stays
                    metadata, _ = await self._parts.records.get(ledger_id)
                    first, last = entry_ids[0], entry_ids[-1]
                    entries = Copy(
                        self._bookie_id, first, last, slot=0, ensemble_size=1, write_quorum=1
                    )
                    await self._parts.copier.fill(metadata, [entries])
