"""Reads every entry that this bookie should have, and replaces damaged and missing ones.

A scrub follows the records rather than the disk, so it also finds entries that never arrived. Its
position is kept in a file, so a bookie that restarts often still reaches its last ledger.
"""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

from bookie.limits import MIB
from bookie.repair.status import RepairStatus
from bookie.storage import BookieStorage
from ledger.repair.assembly import RepairParts
from ledger.repair.copying import Copier
from ledger.repair.plan import copies_of
from ledger.repair.throttle import Throttle
from magnetar.errors import InvalidFrame, LedgerError, LedgerNotFound, NotSupported
from magnetar.ids import BookieId, LedgerId
from metadata.records import RecordReader, encode_record

POSITION_NAME: Final = "scrub.json"
_FINISHED: Final = -1
_SAVE_INTERVAL_S: Final = 60.0
_LEAST_BYTES_A_SECOND: Final = MIB

_log = logging.getLogger(__name__)


class _Position(NamedTuple):
    started_ms: int
    next_ledger: int


class Scrubber:
    """Starts a scrub every `scrub_interval_s`, at a rate that finishes it in half that time."""

    def __init__(
        self, bookie_id: BookieId, storage: BookieStorage, parts: RepairParts, status: RepairStatus
    ) -> None:
        self._bookie_id = bookie_id
        self._storage = storage
        self._records = parts.records
        self._ledgers = parts.ledgers
        self._clock = parts.clock
        self._copier_at = parts.copier_at
        self._limits = parts.limits
        self._status = status
        self._position = self._load()

    async def turn(self) -> None:
        """Start or resume a scrub if one is due. Raises MetadataError, StorageError."""
        clock, interval_s = self._clock, self._limits.scrub_interval_s
        if self._position.next_ledger == _FINISHED:
            if abs(clock.wall_ms() - self._position.started_ms) < interval_s * 1000:
                return
            self._position = _Position(clock.wall_ms(), 0)
        rate = 2 * self._storage.files.usage.total_bytes / interval_s
        copier = self._copier_at(max(rate, _LEAST_BYTES_A_SECOND))
        reads, saved_s = Throttle(clock, self._limits.records_a_second), clock.monotonic_s()
        end = await self._records.next_id()
        async for ledger_id in self._records.list():
            if not self._position.next_ledger <= ledger_id < end:
                continue
            await reads.spend(1)
            await self._scrub(ledger_id, copier)
            self._position = self._position._replace(next_ledger=ledger_id + 1)
            if clock.monotonic_s() - saved_s >= _SAVE_INTERVAL_S:
                saved_s = clock.monotonic_s()
                await self._save()
        self._position = self._position._replace(next_ledger=_FINISHED)
        self._status.scrubs += 1
        await self._save()

    async def _scrub(self, ledger_id: LedgerId, copier: Copier) -> None:
        try:
            metadata, _ = await self._records.get(ledger_id)
            if self._bookie_id not in metadata.bookies:
                return
            ledger = await self._ledgers.open(ledger_id)
            own = copies_of(ledger.metadata, ledger.last_entry, self._bookie_id)
            await copier.fill(ledger.metadata, own)
        except LedgerNotFound:
            return
        except (LedgerError, InvalidFrame) as error:
            if await self._records.exists(ledger_id):
                self._status.scrub_failures += 1
                _log.error(
                    "cannot scrub ledger %d: %s; run `magnetar fsck --repair`", ledger_id, error)

    def _load(self) -> _Position:
        try:
            reader = RecordReader("scrub position", self._storage.disk.read(POSITION_NAME))
            return _Position(reader.number("started_ms"), reader.number("next_ledger"))
        except (OSError, InvalidFrame, NotSupported):
            return _Position(self._clock.wall_ms(), 0)

    async def _save(self) -> None:
        await self._storage.disk.replace(POSITION_NAME, encode_record(self._position._asdict()))
