"""Reclaims the space of deleted ledgers by choosing log files that are mostly garbage.

Files without live entries are deleted first, because that needs no free space. The other victims
follow in batches, emptiest first. Each batch frees its space before the next one starts. The
counters of live bytes only choose the victims: `bookie.mover` copies what the index points to.
"""

import asyncio
import logging
import random
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from bookie.log import files_record
from bookie.log_files import file_name, is_run
from bookie.mover import CompactionResult, Mover
from bookie.record import FileId
from bookie.storage import BookieStorage
from magnetar.errors import StorageError
from serverlib.background_work import Job

URGENT_AFTER_S: Final = 15.0
"""A round that takes longer may not keep up with the writers."""
_MAX_DEAD_FILES_PER_BATCH: Final = 16
_SMALL_RUN_DIVISOR: Final = 16
_MIN_SMALL_RUNS: Final = 32
_MIN_DEAD_BYTES_TO_ROLL: Final = 1 << 20
_QUIET_ROUNDS_PER_FILE: Final = 256
"""A bookie is quiet if it would need more rounds than this to fill a file."""
_MAX_LIVE_RATIO: Final = 0.9
"""The share of live bytes above which rewriting a file would free too little to be worthwhile."""

_log = logging.getLogger(__name__)


class Compactor:
    """Compacts the log files of one bookie, one round at a time."""

    def __init__(
        self,
        storage: BookieStorage,
        random_: random.Random,
        *,
        live_ratio: float = 0.5,
        disk_ratio: float = 1.3,
        max_victims: int = 64,
    ) -> None:
        """Set the thresholds for compaction.

        Live bytes are those of ledgers that are not deleted. A file is rewritten if less than
        `live_ratio` of it is live. The emptiest files are also rewritten while the total size
        exceeds `disk_ratio * live bytes + the size of one file`. One round rewrites at most
        `max_victims` files that contain live bytes.
        """
        self._storage = storage
        self.mover = Mover(storage, random_)
        self._live_ratio = live_ratio
        self._disk_ratio = disk_ratio
        self._max_victims = max_victims
        self._written_bytes = 0
        """What the log had written at the previous round."""
        self._lock = asyncio.Lock()

    def _begin_job(self) -> Job:
        """Begin work that is urgent if space is low, or once it has taken `URGENT_AFTER_S`."""
        storage = self._storage
        is_low = self.is_space_low()
        urgent_from_s = storage.clock.monotonic_s() + URGENT_AFTER_S
        return storage.background.begin(
            is_urgent=lambda: (
                is_low or storage.space.is_short or storage.clock.monotonic_s() >= urgent_from_s
            )
        )

    def is_space_low(self) -> bool:
        storage = self._storage
        return storage.space.is_short or self._usable_bytes() < storage.files.total_bytes() // 2

    def _candidates(self) -> list[FileId]:
        """Return the files that may be rewritten, emptiest first.

        The active file and files that are not fully indexed are excluded.
        """
        storage, files = self._storage, self._storage.files
        reached = storage.indexer.position
        damaged = self._kept_for_limbo()
        found: list[tuple[float, FileId]] = []
        for file_id in sorted(files.listed):
            if self.mover.unreadable_ledger(file_id) is not None or file_id in damaged:
                continue
            if not is_run(file_id) and (
                file_id >= storage.log.active_file_id
                or reached is None
                or file_id >= reached.file_id
            ):
                continue
            found.append((self._live_share(file_id), file_id))
        return [file_id for _, file_id in sorted(found)]

    def _live_share(self, file_id: FileId) -> float:
        files = self._storage.files
        return files.live_bytes(file_id) / max(files[file_id].size_bytes, 1)

    @property
    def excess_bytes(self) -> int:
        """The number of bytes by which the log files exceed compaction's target size."""
        files = self._storage.files
        allowed = self._disk_ratio * files.usage.total_bytes + self._storage.limits.file_bytes
        return files.total_bytes() - int(allowed)

    def _kept_for_limbo(self) -> frozenset[FileId]:
        state = self._storage.states.node_state
        return frozenset(place.file_id for place in state.known_damage if state.in_limbo)

    async def rewrite(self, file_id: FileId) -> bool:
        """Copy a damaged file's entries to a new file. Return whether the damaged file is gone.

        The damaged file is kept if a needed entry is unreadable or the disk is too full. It is also
        kept if its damage caused a data loss that is not repaired yet. Raises StorageError.
        """
        storage = self._storage
        async with self._lock:
            if file_id == storage.log.active_file_id:
                await self._roll()
            storage.indexer.write_all()
            await self.mover.read_damage_again()
            if (
                file_id in self._candidates()
                and storage.files.live_bytes(file_id) <= self._usable_bytes()
            ):
                await self.mover.remove([file_id], self._begin_job())
            return file_id not in storage.files

    async def settled_files(self) -> tuple[FileId, ...]:
        """Return all files at a moment between two compactions. Raises StorageError.

        No later run has an entry of a ledger whose deletion was indexed before this call.
        """
        async with self._lock:
            await self.mover.delete_unlisted()
            return self._storage.files.ids()

    async def remove_all(self, file_ids: Collection[FileId]) -> int:
        """Replace these files however live they are, and return the number of copied bytes.

        Ordinary rounds run between the batches. If a file has to stay, the others are replaced
        first, and StorageError says why.
        """
        storage, files = self._storage, self._storage.files
        async with self._lock:
            if storage.log.active_file_id in file_ids:
                await self._roll()
            await self.mover.read_damage_again()
        untried, copied_bytes = set(file_ids), 0
        job = storage.background.begin(is_urgent=lambda: True)
        while True:
            async with self._lock:
                batch, _ = self._fitting([one for one in self._candidates() if one in untried])
                if not batch:
                    await self.mover.delete_unlisted()
                    break
                untried.difference_update(batch)
                copied_bytes += (await self.mover.remove(batch, job)).moved_bytes
        if kept := [file_id for file_id in file_ids if file_id in files]:
            raise StorageError(self._why_kept(min(kept, key=files.live_bytes)))
        return copied_bytes

    def _why_kept(self, file_id: FileId) -> str:
        problem = f"cannot rewrite {file_name(file_id)}"
        if (ledger_id := self.mover.unreadable_ledger(file_id)) is not None:
            return (
                f"{problem}: an entry of ledger {ledger_id} in it is unreadable; run `magnetar fsck"
                " --repair`, or delete that ledger's topic"
            )
        if file_id in self._kept_for_limbo():
            return (
                f"{problem}: it is damaged, and the bookie is in limbo; wait for the repair, or"
                " accept the loss"
            )
        if (short_of := self._storage.files.live_bytes(file_id) - self._usable_bytes()) > 0:
            return f"{problem}: the disk lacks {short_of:,} bytes for the copy; free some space"
        return f"{problem}: the log or the index cannot be written; check the disk and its space"

    async def compact(self) -> CompactionResult:
        """Run one compaction round. Raises StorageError if a step fails, but loses no data."""
        async with self._lock:
            return await self._round()

    async def _round(self) -> CompactionResult:
        await self._storage.indexer.write_waiting()  # deletions count only once they are indexed
        await self.mover.delete_unlisted()
        await self.mover.read_damage_again()
        if self._is_active_file_due():
            await self._roll()
        done, job = CompactionResult(), self._begin_job()
        tried: set[FileId] = set()
        while len(tried) < self._max_victims:
            batch, short_of = self._next_batch(tried)
            if not batch:
                return replace(done, short_of_bytes=short_of)
            tried |= {file_id for file_id in batch if self._storage.files.live_bytes(file_id)}
            result = await self.mover.remove(batch, job)
            if not result.victims:
                if not tried.issuperset(batch):
                    return done  # the log accepts no records now, so no file can be removed
                continue
            done = CompactionResult(
                (*done.victims, *result.victims),
                done.moved_entries + result.moved_entries,
                done.freed_bytes + result.freed_bytes,
                moved_bytes=done.moved_bytes + result.moved_bytes,
            )
        return done

    def _is_active_file_due(self) -> bool:
        """Return whether to end the active file before its size limit, so that it is compacted.

        On a full disk the file cannot reach that limit, and a quiet bookie may take weeks. A busy
        bookie waits, because it would copy entries that are about to be deleted.
        """
        storage, files = self._storage, self._storage.files
        file_id, before_bytes = storage.log.active_file_id, self._written_bytes
        self._written_bytes = storage.log.written_bytes
        size_bytes, live_bytes = files[file_id].size_bytes, files.live_bytes(file_id)
        enough_bytes = max(size_bytes // 2, _MIN_DEAD_BYTES_TO_ROLL)
        if storage.space.is_short:
            return size_bytes - live_bytes >= enough_bytes
        grown_bytes = self._written_bytes - before_bytes
        return (
            grown_bytes * _QUIET_ROUNDS_PER_FILE <= storage.limits.file_bytes
            # States do not count, because compaction would carry them into each next file.
            and files.usage.deleted_bytes(file_id) >= enough_bytes
            and live_bytes <= self._live_ratio * size_bytes
        )

    async def _roll(self) -> None:
        storage = self._storage
        storage.log.roll_soon()
        if await storage.pending.write([files_record(storage.files)]):
            storage.indexer.write_all()

    def _next_batch(self, tried: set[FileId]) -> tuple[list[FileId], int]:
        """Return the next files to compact, and the shortage of free space in bytes."""
        files = self._storage.files
        candidates = [one for one in self._candidates() if one not in tried]
        below = max(self._live_ratio, _MAX_LIVE_RATIO if self.excess_bytes > 0 else 0)
        batch, short_of = self._fitting(
            [x for x in candidates if not files.live_bytes(x) or self._live_share(x) < below]
        )
        if not batch:
            batch = self._small_runs(candidates, self._usable_bytes())
        if short_of and not batch:
            _log.warning("compaction needs %d more bytes of free space to continue", short_of)
        return batch, short_of

    def _fitting(self, victims: list[FileId]) -> tuple[list[FileId], int]:
        """Return the first batch of these files, and the shortage of free space in bytes.

        A file is skipped if its live entries do not fit on the disk. The shortage is the extra
        space that the first such file would need, or 0 if every file fits.
        """
        files = self._storage.files
        if dead := [one for one in victims if not files.live_bytes(one)]:
            return dead[:_MAX_DEAD_FILES_PER_BATCH], 0
        usable_bytes = self._usable_bytes()
        batch: list[FileId] = []
        size_bytes = short_of = 0
        for file_id in victims:
            live = files.live_bytes(file_id)
            if live > usable_bytes - size_bytes:
                short_of = short_of or live - (usable_bytes - size_bytes)
                continue
            if batch and size_bytes + live > self._storage.limits.file_bytes:
                break
            batch.append(file_id)
            size_bytes += live
        return batch, short_of

    def _small_runs(self, candidates: list[FileId], usable_bytes: int) -> list[FileId]:
        """Return the small files left by earlier compactions, if there are enough to merge.

        Merging saves file descriptors, because every file stays open.
        """
        files, limit = self._storage.files, self._storage.limits.file_bytes // _SMALL_RUN_DIVISOR
        small = [one for one in candidates if is_run(one) and files[one].size_bytes < limit]
        if len(small) < _MIN_SMALL_RUNS or sum(map(files.live_bytes, small)) > usable_bytes:
            return []
        return small

    def _usable_bytes(self) -> int:
        """Return the free disk space in bytes, minus the reserve for fences and ledger recovery."""
        disk = self._storage.disk
        return disk.free_bytes() - self._storage.limits.reserve_at(disk.total_bytes())
