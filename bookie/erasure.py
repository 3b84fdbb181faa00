"""Removes every entry of a deleted ledger from the log files, when an operator asks for it (R28).

1. Delete the ledgers that the metadata lacks, with the proof that garbage collection needs (R19).
2. Read each file. The counters of live bytes cannot tell, because they have nothing of a ledger
   that is deleted. A file that cannot be read completely counts as having such entries.
3. Rewrite the files that have such entries, including the active one.

A file that was found clean is not read again until its size or its live bytes change.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from bookie.compaction import Compactor
from bookie.garbage import GarbageCollector
from bookie.ledger_state import LedgerState
from bookie.record import FileId, RecordKind
from bookie.scan import Damage
from bookie.storage import BookieStorage
from ledger.erasure_call import EraseReply, Stage
from magnetar.errors import MagnetarError, MetadataError, StorageError
from magnetar.ids import LedgerId
from serverlib.background_work import Job
from serverlib.in_turns import in_turns

_log = logging.getLogger(__name__)


class _Figures(NamedTuple):
    """What changes when a file grows, or when one of its ledgers is deleted."""

    size_bytes: int
    live_bytes: int
    index_reopenings: int


class Eraser:
    """Runs the erasures of one bookie, one at a time."""

    def __init__(
        self,
        storage: BookieStorage,
        garbage: GarbageCollector,
        compactor: Compactor,
        refresh_metadata: Callable[[], Awaitable[None]],
    ) -> None:
        """After `refresh_metadata`, `garbage` must see all deletions that came before it."""
        self._storage = storage
        self._garbage = garbage
        self._compactor = compactor
        self._refresh_metadata = refresh_metadata
        self._clean: dict[FileId, _Figures] = {}
        self._lock = asyncio.Lock()
        self._tasks: dict[asyncio.Task[EraseReply], None] = {}
        self._next: asyncio.Task[EraseReply] | None = None
        """The erasure that has not begun yet. One that has may miss the latest deletions."""

    def start(self) -> asyncio.Task[EraseReply]:
        """Return an erasure that begins after this call. It goes on if nobody waits for it."""
        if self._next is None:
            self._next = asyncio.create_task(self._run(), name="bookie erasure")
            self._tasks[self._next] = None
            self._next.add_done_callback(self._tasks.pop)
        return self._next

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _run(self) -> EraseReply:
        async with self._lock:
            self._next = None
            try:
                return await self._erase()
            except MetadataError as error:
                failure = f"cannot tell which ledgers are deleted: {error}; check the metadata"
            except (MagnetarError, OSError) as error:
                failure = str(error)
            except Exception as error:
                _log.exception("the erasure failed")
                failure = f"{error!r}; see the bookie's log"
            _log.warning("cannot erase the deleted ledgers: %s", failure)
            return EraseReply(Stage.FAILED, failure=failure)

    async def _erase(self) -> EraseReply:
        storage = self._storage
        reopenings = storage.indexer.reopenings
        await self._require_index(reopenings)
        await self._refresh_metadata()
        await self._garbage.delete_all_absent()
        await self._require_index(reopenings)
        present = await self._compactor.settled_files()
        self._clean = {one: self._clean[one] for one in present if one in self._clean}
        job = storage.background.begin(is_urgent=lambda: True)
        victims = {one for one in present if await self._may_have_deleted(one, job)}
        await self._require_index(reopenings)
        copied_bytes = await self._compactor.remove_all(victims)
        _log.info("erased the deleted ledgers from %d of %d files", len(victims), len(present))
        return EraseReply(Stage.ERASED, len(victims), copied_bytes)

    async def _require_index(self, reopenings: int) -> None:
        """Index what is waiting. An index that lacks a deletion would make its files look clean."""
        indexer = self._storage.indexer
        await indexer.write_waiting()
        if indexer.failing or indexer.reopenings != reopenings:
            raise StorageError("a write to its index has failed; check the disk and its space")

    async def _may_have_deleted(self, file_id: FileId, job: Job) -> bool:
        storage, files = self._storage, self._storage.files
        if file_id not in files:
            return False  # compaction has removed it meanwhile
        if file_id not in files.listed:
            return True
        # Taken before the scan, so that a change during it makes the next erasure read it again.
        figures = _Figures(
            files[file_id].size_bytes, files.live_bytes(file_id), storage.indexer.reopenings
        )
        if self._clean.get(file_id) == figures or self._compactor.mover.is_wholly_live(file_id):
            return False
        if await self._scan_finds_deleted(file_id, job):
            return True
        if not storage.indexer.failing:
            self._clean[file_id] = figures
        return False

    async def _scan_finds_deleted(self, file_id: FileId, job: Job) -> bool:
        seen: set[LedgerId] = set()
        async for found in self._storage.files.scan(file_id):
            if isinstance(found, Damage) or found.damage is not None:
                return True
            async for record in in_turns(found.records):
                ledger_id = record.header.ledger_id
                if record.header.kind == RecordKind.ADD and ledger_id not in seen:
                    seen.add(ledger_id)
                    if not await self._is_counted(ledger_id, file_id):
                        return True
            await job.step(len(found.records))
        return False

    async def _is_counted(self, ledger_id: LedgerId, file_id: FileId) -> bool:
        """Return whether the ledger exists, and its deletion would lower the file's live bytes."""
        storage, index = self._storage, self._storage.index
        await index.prefetch_ledger(ledger_id)
        if not index.usage(file_id, ledger_id):
            await storage.indexer.write_waiting()  # its first entry in this file may be new
        state = index.state(ledger_id)
        is_deleted = state is not None and LedgerState.decode(state).deleted
        return index.usage(file_id, ledger_id) > 0 and not is_deleted
