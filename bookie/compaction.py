"""Reclaims the space of deleted ledgers by rewriting the log files that are mostly garbage.

An entry is *live* if the index still points to it. Compaction picks some old files, the *victims*.
It copies their records with live entries, sorted by ledger, into one new file, the *run*. A FILES
record in the log lists the valid files, and startup deletes unlisted ones. A crash is therefore
safe after each step:

1. Write the run. It is not listed yet.
2. Write a FILES record that includes the run.
3. Point the index at the run and flush the index. Both copies of each entry now exist.
4. Write the current states of the victims' ledgers, then a FILES record without the victims.
5. Delete the victims.

Files without live entries are deleted first, because that needs no free space. The other victims
follow in batches, emptiest first. Each batch frees its space before the next one starts. The
counters of live bytes only choose the victims: the index decides which entries are copied.
"""

from __future__ import annotations

import asyncio
import logging
import random
import struct
from array import array
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import batched
from typing import Final

from bookie.index import IndexBatch
from bookie.log import files_record, place_records
from bookie.log_files import file_name, is_run
from bookie.log_record import LogRecord
from bookie.record import (
    COMMIT_HEADER_BYTES,
    FILE_HEADER_BYTES,
    CommitHeader,
    FileHeader,
    FileId,
    Location,
    LogPosition,
    RecordKind,
    encode_commit_header,
    encode_file_header,
)
from bookie.scan import Damage
from bookie.storage import BookieStorage
from magnetar.errors import StorageError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.disk import AppendFile
from magnetar.runtime.network import Buffer
from serverlib.background_work import Job
from serverlib.in_turns import in_turns

URGENT_AFTER_S: Final = 15.0
"""A round that takes longer may not keep up with the writers."""
_COMMIT_BYTES: Final = 1 << 20  # small, because the log's commits wait behind these writes
_COMMIT_RECORDS: Final = 1_024
_LOOKUP_BYTES: Final = 2 << 10
"""The estimated cost of one index lookup, as a number of bytes read from a file."""
_INDEXED_AT_ONCE: Final = 256
_MAX_DEAD_FILES_PER_BATCH: Final = 16
_SMALL_RUN_DIVISOR: Final = 16
_MIN_SMALL_RUNS: Final = 32
_MIN_DEAD_BYTES_TO_ROLL: Final = 1 << 20
_MAX_LIVE_RATIO: Final = 0.9
"""The share of live bytes above which rewriting a file would free too little to be worthwhile."""

_log = logging.getLogger(__name__)


CARRIED_AT_ONCE: Final = 512
"""The most states in one write. A file can have the tombstones of a whole day's deletions."""
_LIVE: Final = struct.Struct(">QQQQI")
"""The binary layout of an entry's ledger id, entry id and location, for compaction's work list.

The packed values sort by ledger id and entry id. Packing saves memory, because there may be a
million entries.
"""


def _pack_live(ledger_id: LedgerId, entry_id: EntryId, location: Location) -> bytes:
    return _LIVE.pack(ledger_id, entry_id, *location)


def _unpack_live(live: bytes) -> tuple[LedgerId, EntryId, Location]:
    ledger_id, entry_id, file_id, offset, length = _LIVE.unpack(live)
    return LedgerId(ledger_id), EntryId(entry_id), Location(FileId(file_id), offset, length)


class _Moved:
    """The offsets and entry ids of the records in a new run, packed for the same reason."""

    def __init__(self) -> None:
        self._numbers = array("Q")

    def add(self, offset: int, entry_ids: range) -> None:
        self._numbers.extend((offset, entry_ids.start, entry_ids.stop))

    def __iter__(self) -> Iterator[tuple[int, range]]:
        for offset, start, stop in batched(self._numbers, 3, strict=True):
            yield offset, range(start, stop)


@dataclass(frozen=True, slots=True)
class CompactionResult:
    """The result of one compaction round.

    `short_of_bytes` is the additional free space that compaction needs to continue.
    """

    victims: tuple[FileId, ...] = ()
    moved_entries: int = 0
    freed_bytes: int = 0
    short_of_bytes: int = 0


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
        self._random = random_
        self._live_ratio = live_ratio
        self._disk_ratio = disk_ratio
        self._max_victims = max_victims
        self._unmovable: dict[FileId, tuple[LedgerId, EntryId, Location]] = {}
        """For each file that was kept, the damaged entry that could not be copied."""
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
        damaged = self._known_damage() if self._in_limbo() else frozenset()
        found: list[tuple[float, FileId]] = []
        for file_id in sorted(files.listed):
            if self._is_unmovable(file_id) or file_id in damaged:
                continue
            if not is_run(file_id) and (
                file_id >= storage.log.active_file_id
                or reached is None
                or file_id >= reached.file_id
            ):
                continue
            found.append((self._live_share(file_id), file_id))
        return [file_id for _, file_id in sorted(found)]

    def _is_unmovable(self, file_id: FileId) -> bool:
        """Return whether the damaged entry for which this file was kept is still needed."""
        entry = self._unmovable.get(file_id)
        return entry is not None and self._is_live(*entry)

    def _live_share(self, file_id: FileId) -> float:
        files = self._storage.files
        return files.live_bytes(file_id) / max(files[file_id].size_bytes, 1)

    @property
    def excess_bytes(self) -> int:
        """The number of bytes by which the log files exceed compaction's target size."""
        files = self._storage.files
        allowed = self._disk_ratio * files.usage.total_bytes + self._storage.limits.file_bytes
        return files.total_bytes() - int(allowed)

    def _is_victim(self, file_id: FileId) -> bool:
        share = self._live_share(file_id)
        return share < self._live_ratio or (share < _MAX_LIVE_RATIO and self.excess_bytes > 0)

    def _in_limbo(self) -> bool:
        return self._storage.states.node_state.in_limbo

    def _known_damage(self) -> frozenset[FileId]:
        return frozenset(place.file_id for place in self._storage.states.node_state.known_damage)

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
            self._unmovable.pop(file_id, None)
            if (
                file_id in self._candidates()
                and storage.files.live_bytes(file_id) <= self._usable_bytes()
            ):
                await self._compact([file_id], self._begin_job())
            return file_id not in storage.files

    async def compact(self) -> CompactionResult:
        """Run one compaction round. Raises StorageError if a step fails, but loses no data."""
        async with self._lock:
            return await self._round()

    async def _round(self) -> CompactionResult:
        await self._storage.indexer.write_waiting()  # deletions count only once they are indexed
        await self._delete_unlisted()
        if self._storage.space.is_short:
            await self._roll_if_mostly_dead()
        done, job = CompactionResult(), self._begin_job()
        tried: set[FileId] = set()
        while len(tried) < self._max_victims:
            batch, short_of = self._next_batch(tried)
            if not batch:
                return replace(done, short_of_bytes=short_of)
            tried |= {file_id for file_id in batch if self._storage.files.live_bytes(file_id)}
            result = await self._compact(batch, job)
            if not result.victims:
                if not tried.issuperset(batch):
                    return done  # the log accepts no records now, so no file can be removed
                continue
            done = CompactionResult(
                (*done.victims, *result.victims),
                done.moved_entries + result.moved_entries,
                done.freed_bytes + result.freed_bytes,
            )
        return done

    async def _delete_unlisted(self) -> None:
        """Delete the run or the victims that an interrupted compaction left behind."""
        storage, files = self._storage, self._storage.files
        unlisted = [file_id for file_id in files.ids() if file_id not in files.listed]
        # The last FILES record may still list them.
        if unlisted and await storage.pending.write([files_record(files)]):
            await self._delete(unlisted)

    async def _roll_if_mostly_dead(self) -> None:
        """Start a new log file if the current one consists mostly of deleted data.

        Compaction skips the current file, which is normally replaced only at its size limit. On a
        full disk the file cannot grow to that limit, so its space would never be freed.
        """
        storage = self._storage
        file_id = storage.log.active_file_id
        size_bytes = storage.files[file_id].size_bytes
        dead_bytes = size_bytes - storage.files.live_bytes(file_id)
        if dead_bytes >= max(size_bytes // 2, _MIN_DEAD_BYTES_TO_ROLL):
            await self._roll()

    async def _roll(self) -> None:
        storage = self._storage
        storage.log.roll_soon()
        if await storage.pending.write([files_record(storage.files)]):
            storage.indexer.write_all()

    def _next_batch(self, tried: set[FileId]) -> tuple[list[FileId], int]:
        """Return the next files to compact, and the shortage of free space in bytes.

        A file is skipped if its live entries do not fit on the disk. The shortage is the extra
        space that the first such file would need, or 0 if every file fits.
        """
        files = self._storage.files
        candidates = [one for one in self._candidates() if one not in tried]
        dead = [one for one in candidates if not files.live_bytes(one)]
        if dead:
            return dead[:_MAX_DEAD_FILES_PER_BATCH], 0
        usable_bytes = self._usable_bytes()
        batch: list[FileId] = []
        size_bytes = short_of = 0
        for file_id in candidates:
            if not self._is_victim(file_id):
                break
            live = files.live_bytes(file_id)
            if live > usable_bytes - size_bytes:
                short_of = short_of or live - (usable_bytes - size_bytes)
                continue
            if batch and size_bytes + live > self._storage.limits.file_bytes:
                break
            batch.append(file_id)
            size_bytes += live
        if not batch:
            batch = self._small_runs(candidates, usable_bytes)
        if short_of and not batch:
            _log.warning("compaction needs %d more bytes of free space to continue", short_of)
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

    async def _compact(self, batch: list[FileId], job: Job) -> CompactionResult:
        storage, files = self._storage, self._storage.files
        live: list[bytes] = []
        ledgers: set[LedgerId] = set()
        victims: list[FileId] = []
        for file_id in batch:
            found = await self._live_entries(file_id, ledgers, job)
            if found is None:
                continue
            victims.append(file_id)
            live += found
        if not victims:
            return CompactionResult()
        live.sort()
        if live and not await self._move(live, job):
            return CompactionResult()
        freed = sum(files[file_id].size_bytes for file_id in victims)
        if not await self._carry_states(sorted(ledgers)):
            return CompactionResult()
        files.listed -= set(victims)
        if not await storage.pending.write([files_record(files)]):
            files.listed |= set(victims)
            return CompactionResult()
        await self._delete(victims)
        _log.info("compacted %s", ", ".join(map(file_name, victims)))
        return CompactionResult(tuple(victims), len(live), freed)

    async def _carry_states(self, ledgers: list[LedgerId]) -> bool:
        """Write the states again in steps, because each stays in memory until it is indexed."""
        for start in range(0, len(ledgers) or 1, CARRIED_AT_ONCE):
            if start:
                await self._storage.indexer.write_waiting()
            if not await self._storage.states.carry_states(
                ledgers[start : start + CARRIED_AT_ONCE]
            ):
                return False
        return True

    async def _live_entries(
        self, file_id: FileId, ledgers: set[LedgerId], job: Job
    ) -> list[bytes] | None:
        """Return the file's entries that are still needed, or None if one of them is damaged.

        Also adds to `ledgers` the id of every ledger that may have a state record in the file.
        """
        storage = self._storage
        live: list[bytes] = []
        with_state = storage.files.ledgers_with_state.get(file_id)
        if with_state is not None and await self._index_is_faster(file_id):
            # This process wrote and indexed the whole file, so it knows the file's contents.
            ledgers.update(map(LedgerId, with_state))
            return await self._live_by_index(file_id, job)
        async for found in storage.files.scan(file_id):
            if isinstance(found, Damage) or not found.is_intact:
                # Only the index knows which entries are in the damaged region. It has all of them,
                # unless the replay that built it put the bookie in limbo (R17).
                ledgers.update([one async for one, _ in in_turns(storage.index.states())])
                return await self._live_by_index(file_id, job)
            async for record in in_turns(found.records):
                header = record.header
                if header.kind in (RecordKind.ADD, RecordKind.LEDGER_STATE):
                    ledgers.add(header.ledger_id)
                if header.kind != RecordKind.ADD:
                    continue
                location = Location(file_id, record.offset, header.length)
                await storage.index.prefetch(header.ledger_id, header.entry_ids)
                if any(self._is_live(header.ledger_id, one, location) for one in header.entry_ids):
                    live.append(_pack_live(header.ledger_id, header.entry_id, location))
            await job.step(len(found.records))
        return live

    async def _index_is_faster(self, file_id: FileId) -> bool:
        """Return whether the index finds the file's undeleted entries faster than a file scan.

        A scan wastes time on the file's deleted data. The index is sorted by ledger, so an index
        lookup wastes time on a ledger's entries in other files.
        """
        files, index = self._storage.files, self._storage.index
        ledgers = files.usage.in_file(file_id)
        entries = sum([index.last_entry(one) + 1 async for one in ledgers])
        return entries * _LOOKUP_BYTES <= files[file_id].size_bytes - files.live_bytes(file_id)

    async def _live_by_index(self, file_id: FileId, job: Job) -> list[bytes] | None:
        storage = self._storage
        live: list[bytes] = []
        async for ledger_id, entry_ids, location in storage.indexed_in(file_id):
            if await storage.files.is_damaged(location):
                _log.error("%s contains a damaged entry and is kept", file_name(file_id))
                self._unmovable[file_id] = ledger_id, EntryId(entry_ids[0]), location
                return None
            live.append(_pack_live(ledger_id, EntryId(entry_ids[0]), location))
            await job.step()
        return live

    def _is_live(self, ledger_id: LedgerId, entry_id: int, location: Location) -> bool:
        return self._storage.index.locate(ledger_id, EntryId(entry_id), 1, 0) == [location]

    async def _move(self, live: list[bytes], job: Job) -> bool:
        storage, files = self._storage, self._storage.files
        run_id, run = await files.create(run=True)
        try:
            moved = await self._write_run(run_id, run, live, job)
        except StorageError:
            # A run that is not listed only wastes space.
            await files.unlink(run_id)
            raise
        files.listed.add(run_id)
        if not await storage.pending.write([files_record(files)]):
            files.listed.discard(run_id)
            return False
        reopenings = storage.indexer.reopenings
        step: list[tuple[int, range]] = []
        entries = 0
        for end, (offset, entry_ids) in enumerate(moved, 1):
            await storage.index.prefetch(_unpack_live(live[end - 1])[0], entry_ids)
            step.append((offset, entry_ids))
            entries += len(entry_ids)
            if entries >= _INDEXED_AT_ONCE or end == len(live):
                self._update_index(run_id, live[end - len(step) : end], step)
                await job.step(len(step))
                step, entries = [], 0
        storage.index.flush()
        return storage.indexer.reopenings == reopenings  # or it may point at the victims again

    async def _write_run(
        self, run_id: FileId, run: AppendFile, live: list[bytes], job: Job
    ) -> _Moved:
        nonce = self._random.getrandbits(64)
        await run.append_and_sync([encode_file_header(FileHeader(run_id, nonce))])
        moved = _Moved()
        sequence, at = 0, 0
        while at < len(live):
            locations: list[Location] = []
            size = 0
            while at < len(live) and size < _COMMIT_BYTES and len(locations) < _COMMIT_RECORDS:
                _, _, location = _unpack_live(live[at])
                locations.append(location)
                size += location.length
                at += 1
            records = await self._storage.files.fetch(locations)
            batch = [LogRecord.copy_of(header, body) for header, body in records]
            start = run.size_bytes
            parts: list[Buffer] = [b""]
            end = place_records(batch, run_id, start + COMMIT_HEADER_BYTES, parts)
            parts[0] = encode_commit_header(
                CommitHeader(
                    nonce,
                    sequence,
                    start,
                    end - start - COMMIT_HEADER_BYTES,
                    len(batch),
                    LogPosition(run_id, max(start, FILE_HEADER_BYTES)),
                )
            )
            await run.append_and_sync(parts)
            await job.step(len(batch))
            sequence += 1
            for one in batch:
                moved.add(one.offset, one.entry_ids)
        await run.trim()  # zeros in a listed run count as corruption (R25)
        return moved

    def _update_index(
        self, run_id: FileId, live: list[bytes], moved: list[tuple[int, range]]
    ) -> None:
        """Point the index at the new locations of the moved entries.

        Entries whose index record has changed meanwhile, for example by a deletion, are skipped.
        """
        batch = IndexBatch()
        for entry, (offset, entry_ids) in zip(live, moved, strict=True):
            ledger_id, _, before = _unpack_live(entry)
            if live_ids := [one for one in entry_ids if self._is_live(ledger_id, one, before)]:
                location = Location(run_id, offset, before.length)
                batch.add(ledger_id, live_ids, location)
        self._storage.files.usage.write(batch)

    async def _delete(self, file_ids: list[FileId]) -> None:
        files = self._storage.files
        for file_id in file_ids:
            await files.unlink(file_id)
            self._unmovable.pop(file_id, None)
        await files.usage.drop_files(kept=files)
