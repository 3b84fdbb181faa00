"""Notices that a bookie's disk or the metadata were restored from a backup.

Each of them looks sound by itself. So the bookie writes to the metadata every second how far its
log is synced (R17), and its disk remembers what was written last (R1, R19). Acknowledgements do not
wait for that, so a loss of entries after the last mark goes unnoticed.

    the log ends before the mark in the metadata     the disk was set back: limbo
    the mark in the metadata is before the one told, the metadata were set back: ids leap, and
    or ids would be given that were given before     ledgers that they do not know are kept
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from bookie.checksummed import verified, with_checksum
from bookie.record import LOG_START, FileId, LogPosition
from bookie.storage import BookieStorage
from magnetar.errors import ConnectionLoss, InvalidFrame, MetadataError, StorageError
from magnetar.ids import BookieId, LedgerId
from magnetar.runtime.clock import Clock
from magnetar.runtime.disk import Disk
from metadata.bookie_marks import BookieMark, BookieMarks, decode_mark, encode_mark
from metadata.ledgers import LedgerRepository
from metadata.restorations import Restorations
from metadata.store import MetadataStore

REPORTED_MARK_NAME: Final = "told.json"
SAVE_EVERY: Final = 10
"""On a busy log, only every n-th mark is also written to the disk: each takes two syncs."""
_FINAL_REPORT_TIMEOUT_S: Final = 1.0
"""A stop waits at most this long for metadata that does not answer."""
_MAX_READS: Final = 4
_NO_MARK: Final = BookieMark(0, 0)

_log = logging.getLogger(__name__)


class RestoreDetector:
    """Compares one bookie's disk with the metadata, from its start to its stop."""

    def __init__(
        self,
        storage: BookieStorage,
        disk: Disk,
        store: MetadataStore,
        bookie_id: BookieId,
        clock: Clock,
        interval_s: float,
    ) -> None:
        self._storage = storage
        self._disk = disk
        self._marks = BookieMarks(store, bookie_id)
        self._ledgers = LedgerRepository(store)
        self._restorations = Restorations(store)
        self._clock = clock
        self._interval_s = interval_s
        self._reported = self._saved = _NO_MARK
        self._reports_since_save = 0

    async def load_mark(self) -> LogPosition:
        """Before the replay: the position up to which the log was once synced, as either side
        knows."""
        self._reported = self._saved = _read(self._disk)
        recorded = await self._marks.read() or _NO_MARK
        newest = max(recorded, self._reported)
        return LogPosition(FileId(newest.file), newest.offset) if newest.file else LOG_START

    async def disk_is_newer(self) -> bool:
        """Before the replay: whether the metadata is certainly older than this disk."""
        seen = self._reported.next_ledger
        if seen > await self._ledgers.next_id():
            return True
        return 0 < seen < (await self._restorations.read()).end

    async def check_stored_ledgers(self) -> None:
        """Like `check`, after the replay and before the bookie answers. The ledgers on the disk
        count too, also on a disk of a release without marks."""
        held = max(self._storage.files.usage.ledgers(), default=-1)
        await self.check(held + 1)

    async def check(self, seen: int = 0) -> LedgerId:
        """Record it if the metadata was set back; returns the id of the next ledger. Ledgers below
        `seen` were created. Raises MetadataError."""
        reported = (
            self._reported
        )  # before the reads, because another task may report more meanwhile
        seen = max(seen, reported.next_ledger)
        is_settled = False
        for _ in range(_MAX_READS):
            recorded = await self._marks.read()
            next_ledger = await self._ledgers.next_id()
            if next_ledger >= seen and (recorded or _NO_MARK) >= reported:
                return next_ledger
            if is_settled:
                break
            # A replica that lagged behind is up to date once it has answered a write.
            is_settled = await self._marks.is_current(recorded, next_ledger)
        else:
            raise ConnectionLoss("the metadata service gave an outdated answer")
        first = min(next_ledger, recorded.next_ledger) if recorded is not None else next_ledger
        noted = await self._restorations.note(
            LedgerId(first), LedgerId(seen), self._clock.wall_ms()
        )
        _log.error(
            "the metadata were set back to an earlier moment. Ledgers made since are kept, see"
            " `magnetar admin ledgers unclaimed`; new ones are numbered from %d on",
            noted.end,
        )
        await self._write(noted.end)
        return noted.end

    async def run(self) -> None:
        """Report and check until cancelled."""
        while True:
            await self._clock.sleep(self._interval_s)
            try:
                self._reports_since_save += 1
                if not await self.report() or self._reports_since_save >= SAVE_EVERY:
                    await self._save()
            except MetadataError as error:
                _log.info(
                    "cannot record in the metadata how far the log is synced, trying again: %s",
                    error,
                )
            except Exception:
                # Without marks nobody would notice a restored disk.
                _log.exception("recording how far the log is synced failed")

    async def report(self) -> bool:
        """Report once; False if there is nothing new. Raises MetadataError."""
        next_ledger = await self.check()
        if (*self._storage.log.durable, next_ledger) == _values(self._reported):
            return False
        await self._write(next_ledger)
        return True

    async def report_final(self) -> None:
        """Report the end after the log was closed."""
        try:
            async with asyncio.timeout(_FINAL_REPORT_TIMEOUT_S):
                await self.report()
                await self._save()
        except (MetadataError, TimeoutError) as error:
            _log.info("cannot record in the metadata where the log ends: %r", error)

    def check_file(self) -> None:
        """Have the file written again if it no longer holds the mark."""
        if _read(self._disk) != self._saved:
            self._saved = _NO_MARK

    async def _write(self, next_ledger: LedgerId) -> None:
        mark = BookieMark(*self._storage.log.durable, next_ledger)
        await self._marks.write(mark)
        self._reported = mark

    async def _save(self) -> None:
        """Write only positions that the metadata certainly has."""
        reported = self._reported
        if _values(reported) == _values(self._saved):
            return
        try:
            await self._disk.replace(REPORTED_MARK_NAME, with_checksum(encode_mark(reported)))
        except StorageError as error:
            _log.warning("%s is not renewed: %s", REPORTED_MARK_NAME, error)
            return
        self._saved, self._reports_since_save = reported, 0


def _values(mark: BookieMark) -> tuple[int, int, int]:
    return mark.file, mark.offset, mark.next_ledger


def _read(disk: Disk) -> BookieMark:
    try:
        return decode_mark(verified(disk.read(REPORTED_MARK_NAME)))
    except FileNotFoundError:
        return _NO_MARK
    except InvalidFrame as error:
        _log.error("%s is damaged, and will be written anew: %s", REPORTED_MARK_NAME, error)
        return _NO_MARK
