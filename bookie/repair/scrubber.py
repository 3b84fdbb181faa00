"""Verifies all data that this bookie should have, and replaces damaged or missing entries.

A scrub checks the files first. It then reads the ledger metadata to find entries that never
arrived. The scrub's progress is saved in a file, so even a bookie that restarts often finishes the
scrub.
"""

import logging
from contextlib import suppress
from typing import Final, NamedTuple

from bookie.checksummed import verified, with_checksum
from bookie.limits import MIB
from bookie.repair.disk_check import DiskCheck
from bookie.repair.status import RepairStatus
from bookie.storage import BookieStorage
from ledger.repair.assembly import RepairParts
from ledger.repair.copying import Copier
from ledger.repair.plan import copies_of
from magnetar.errors import InvalidFrame, LedgerError, LedgerNotFound, NotSupported
from magnetar.ids import BookieId, LedgerId
from metadata.batching import in_batches
from metadata.declarations import MayBeAbsent
from metadata.ledgers import LedgerMetadata, LedgerState
from metadata.records import RecordCodec
from serverlib.throttle import Throttle

POSITION_NAME: Final = "scrub.json"
_FINISHED: Final = -1
_SAVE_INTERVAL_S: Final = 60.0
_MIN_BYTES_PER_SECOND: Final = MIB

_log = logging.getLogger(__name__)


class _Position(NamedTuple):
    started_ms: int
    next_ledger: int
    next_file: MayBeAbsent[int] = 0


_POSITION: Final = RecordCodec("scrub position", _Position)


class Scrubber:
    """Starts a scrub every `scrub_interval_s`, at a rate that finishes it in half that time."""

    def __init__(
        self,
        bookie_id: BookieId,
        storage: BookieStorage,
        disk_check: DiskCheck,
        parts: RepairParts,
        status: RepairStatus,
    ) -> None:
        self._disk_check = disk_check
        self._bookie_id = bookie_id
        self._storage = storage
        self._records = parts.records
        self._ledgers = parts.ledgers
        self._clock = parts.clock
        self._copier_at = parts.copier_at
        self._limits = parts.limits
        self._status = status
        self._position = self._load()
        self._saved_s = self._clock.monotonic_s()

    async def run_once(self) -> None:
        """Start or resume a scrub if one is due. Raises MetadataError or StorageError."""
        clock, interval_s = self._clock, self._limits.scrub_interval_s
        if self._position.next_ledger == _FINISHED:
            if abs(clock.wall_ms() - self._position.started_ms) < interval_s * 1000:
                return
            self._position = _Position(clock.wall_ms(), 0)
        files = self._storage.files
        size_bytes = files.total_bytes() + files.usage.total_bytes
        rate = max(2 * size_bytes / interval_s, _MIN_BYTES_PER_SECOND)
        if not self._position.next_ledger:
            await self._scrub_files(Throttle(clock, rate))
        await self._scrub_ledgers(self._copier_at(rate))
        self._position = self._position._replace(next_ledger=_FINISHED)
        self._status.scrubs += 1
        await self._save()

    async def _scrub_files(self, throttle: Throttle) -> None:
        if not self._position.next_file:
            await self._disk_check.small_files()
            await self._disk_check.index(throttle)
        for file_id in sorted(self._storage.files.listed):
            if file_id >= self._position.next_file:
                await self._disk_check.log_file(file_id, throttle)
                await self._advance(self._position._replace(next_file=file_id + 1))

    async def _scrub_ledgers(self, copier: Copier) -> None:
        job = self._storage.background.begin(items_per_second=self._limits.records_per_second)
        end = await self._records.next_id()
        left = range(self._position.next_ledger, end)
        ledger_ids = [ledger_id async for ledger_id in self._records.list() if ledger_id in left]
        async for ledger_id, metadata in in_batches(self._readable_record, ledger_ids):
            await job.step()
            if metadata is None or not await self._is_intact(metadata, copier):
                await self._scrub(ledger_id, copier)
            await self._advance(self._position._replace(next_ledger=ledger_id + 1))

    async def _readable_record(self, ledger_id: LedgerId) -> LedgerMetadata | None:
        with suppress(LedgerNotFound, InvalidFrame):
            return (await self._records.get(ledger_id))[0]
        return None

    async def _is_intact(self, metadata: LedgerMetadata, copier: Copier) -> bool:
        """Check this bookie's copies by a record that may be too old to base a repair on."""
        if metadata.state is not LedgerState.CLOSED:
            return self._bookie_id not in metadata.bookies
        for copy in copies_of(metadata, metadata.last_entry, self._bookie_id):
            if await copier.first_gap(metadata.ledger_id, copy):
                return False
        return True

    async def _advance(self, position: _Position) -> None:
        self._position = position
        if self._clock.monotonic_s() - self._saved_s >= _SAVE_INTERVAL_S:
            await self._save()

    async def _scrub(self, ledger_id: LedgerId, copier: Copier) -> None:
        try:
            ledger = await self._ledgers.open(ledger_id)
            own = copies_of(ledger.metadata, ledger.last_entry, self._bookie_id)
            await copier.fill(ledger.metadata, own)
        except LedgerNotFound:
            return
        except (LedgerError, InvalidFrame) as error:
            if await self._records.exists(ledger_id):
                self._status.scrub_failures += 1
                _log.error(
                    "cannot scrub ledger %d: %s; run `magnetar fsck --repair`", ledger_id, error
                )

    def _load(self) -> _Position:
        try:
            return _POSITION.decode(verified(self._storage.disk.read(POSITION_NAME)))
        except OSError, InvalidFrame, NotSupported:
            return _Position(self._clock.wall_ms(), 0)

    async def _save(self) -> None:
        self._saved_s = self._clock.monotonic_s()
        content = with_checksum(_POSITION.encode(self._position))
        await self._storage.disk.replace(POSITION_NAME, content)
