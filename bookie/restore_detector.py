"""Detects that a bookie's disk or the metadata store was restored from a backup.

Every second, the bookie writes a *mark* to the metadata store: the position up to which its log is
synced (R17). It also saves the last reported mark on its disk (R1, R19). After a restore, one side
is behind the other:

- If the log ends before the mark in the metadata store, the disk was restored. The bookie then
  enters limbo: it stops reporting entries as absent.
- If the mark in the metadata store is older than the mark on disk, the metadata was restored. A
  next ledger id that is already in use proves the same. The restored metadata may lack recent
  ledgers, so their ids are skipped and their data is not garbage collected.

Adds are acknowledged without waiting for the next mark. A restore that loses only entries after the
last mark therefore goes unnoticed.
"""

import asyncio
import logging
from collections import deque
from dataclasses import replace
from typing import Final

from bookie.checksummed import verified, with_checksum
from bookie.record import LOG_START, FileId, LogPosition
from bookie.storage import BookieStorage
from magnetar.errors import ConnectionLoss, InvalidFrame, MetadataError, StorageError
from magnetar.ids import BookieId, LedgerId
from magnetar.runtime.clock import Clock
from magnetar.runtime.disk import Disk
from magnetar.runtime.small_files import unreadable
from metadata.bookie_marks import BookieMark, BookieMarks, decode_mark, encode_mark
from metadata.ledgers import LedgerRepository
from metadata.restorations import RECENT_IDS_S, Restorations
from metadata.store import MetadataStore

REPORTED_MARK_NAME: Final = "told.json"
SAVE_EVERY: Final = 10
"""While the log is busy, only one in this many reports of the log position is also saved to disk.

The bookie reports the position to the metadata store every second, to detect restores from a
backup. Saving every report would be costly, because a save takes two syncs.
"""
_FINAL_REPORT_TIMEOUT_S: Final = 1.0
"""The longest time that a stopping bookie waits for the metadata store."""
_MAX_READS: Final = 4
_NO_MARK: Final = BookieMark(0, 0)

_log = logging.getLogger(__name__)


class RestoreDetector:
    """Compares one bookie's disk with the metadata for as long as the bookie runs."""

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
        self._reported_status = _NO_MARK.status
        self._counters: deque[tuple[float, int]] = deque()
        """The recent values of the next ledger id, each with the time when it was first seen."""
        self.address = ""
        """The bookie's address, once it listens. It is reported with the mark."""

    async def load_mark(self) -> LogPosition:
        """Return the log position that this bookie last reported as synced.

        The disk and the metadata store each have a copy of the position, and the higher value is
        returned. Call this before replay. Raises StorageError if the disk's copy is unreadable.
        """
        try:
            self._reported = self._saved = _read(self._disk)
        except OSError as error:
            last_resort = "delete it; a restore of the metadata may then go unnoticed"
            raise unreadable(f"log/{REPORTED_MARK_NAME}", error, last_resort) from error
        recorded = await self._marks.read() or _NO_MARK
        newest = max(recorded, self._reported)
        is_new = recorded is _NO_MARK
        self._earlier_counter(
            await self._ledgers.next_id() if is_new else recorded.first_recent_ledger
        )
        return LogPosition(FileId(newest.file), newest.offset) if newest.file else LOG_START

    async def disk_is_newer(self) -> bool:
        """Return whether the metadata is certainly older than this disk. Call it before replay."""
        seen = self._reported.next_ledger
        if seen > await self._ledgers.next_id():
            return True
        return 0 < seen < (await self._restorations.read()).end

    async def check_stored_ledgers(self) -> None:
        """Detect a metadata restore by comparing the next ledger id with the ids on this disk.

        Call this after replay and before serving. Unlike the comparison of log positions, this
        check also works on a disk from an older release.
        """
        await self.check(self._storage.index.last_ledger() + 1)

    async def check(self, seen: int = 0) -> LedgerId:
        """Detect and record a restore of the metadata, and return the next ledger id.

        `seen` is a lower bound for the next ledger id. If the store's next id is below it, the
        store was restored from a backup. Raises MetadataError.
        """
        reported = self._reported  # read first: another task may report a newer mark meanwhile
        seen = max(seen, reported.next_ledger)
        is_settled = False
        for _ in range(_MAX_READS):
            recorded = await self._marks.read()
            next_ledger = await self._ledgers.next_id()
            if next_ledger >= seen and (recorded or _NO_MARK) >= reported:
                return next_ledger
            if is_settled:
                break
            # A lagging replica is up to date once it has completed a write.
            is_settled = await self._marks.is_current(recorded, next_ledger)
        else:
            raise ConnectionLoss("the metadata store keeps returning stale data")
        first = next_ledger if recorded is None else min(next_ledger, recorded.first_recent_ledger)
        noted = await self._restorations.note(
            LedgerId(first), LedgerId(seen), self._clock.wall_ms()
        )
        _log.error(
            "the metadata was restored from a backup; newer ledgers are kept (see `magnetar admin"
            " ledgers unclaimed`), and new ledger ids start at %d",
            noted.end,
        )
        self._counters.clear()
        await self._write(noted.end)
        return noted.end

    async def run(self) -> None:
        """Periodically check for a metadata restore and call `report`, until cancelled."""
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
                # Keep running: without marks, a restored disk would go unnoticed.
                _log.exception("recording how far the log is synced failed")

    async def report(self) -> bool:
        """Write the log's synced position and the next ledger id to the metadata store.

        Return False, without writing, if nothing has changed. Raises MetadataError.
        """
        next_ledger = await self.check()
        is_same = (*self._storage.log.durable, next_ledger) == _values(self._reported)
        if is_same and self._status() == self._reported_status:
            return False
        await self._write(next_ledger)
        return True

    async def report_final(self) -> None:
        """Write the log's final position to the metadata store, after the log was closed."""
        try:
            async with asyncio.timeout(_FINAL_REPORT_TIMEOUT_S):
                await self.report()
                await self._save()
        except (MetadataError, TimeoutError) as error:
            _log.info("cannot record in the metadata where the log ends: %r", error)

    def check_file(self) -> None:
        """Verify the file that stores the last reported log position.

        If the file is wrong or unreadable, schedule a rewrite.
        """
        try:
            if _read(self._disk) == self._saved:
                return
        except OSError as error:
            _log.error("%s is unreadable and will be rewritten: %s", REPORTED_MARK_NAME, error)
        self._saved = _NO_MARK

    async def _write(self, next_ledger: LedgerId) -> None:
        mark = BookieMark(*self._storage.log.durable, next_ledger)
        address, stored_bytes = self._status()
        earlier = self._earlier_counter(next_ledger)
        await self._marks.write(
            replace(
                mark,
                address=address,
                stored_bytes=stored_bytes,
                earlier_next_ledger=earlier if earlier < next_ledger else None,
            )
        )
        self._reported = mark
        self._reported_status = (address, stored_bytes)

    def _earlier_counter(self, next_ledger: int) -> int:
        """Note the next ledger id, and return what it was at least `RECENT_IDS_S` ago."""
        counters = self._counters
        now_s = self._clock.monotonic_s()
        if not counters or counters[-1][1] != next_ledger:
            counters.append((now_s, next_ledger))
        while len(counters) > 1 and counters[1][0] <= now_s - RECENT_IDS_S:
            counters.popleft()
        return counters[0][1]

    def _status(self) -> tuple[str, int]:
        return self.address, self._storage.live_bytes()

    async def _save(self) -> None:
        """Save to disk the log position that was last reported to the metadata store.

        Never save a position before reporting it. The disk would then be ahead of the metadata
        store, and the bookie would wrongly conclude that the metadata was restored from a backup.
        """
        reported = self._reported
        if _values(reported) == _values(self._saved):
            return
        try:
            await self._disk.replace(REPORTED_MARK_NAME, with_checksum(encode_mark(reported)))
        except StorageError as error:
            _log.warning("cannot update %s: %s", REPORTED_MARK_NAME, error)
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
        _log.error("%s is damaged and will be rewritten: %s", REPORTED_MARK_NAME, error)
        return _NO_MARK
