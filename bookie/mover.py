"""Removes log files, after copying their live entries and the states of their ledgers.

An entry is *live* if the index still points to it. The files to remove are the *victims*. Their
records with live entries are copied, sorted by ledger, into one new file, the *run*. A FILES record
in the log lists the valid files, and startup deletes unlisted ones. A crash is therefore safe after
each step:

1. Write the run. It is not listed yet.
2. Write a FILES record that includes the run.
3. Point the index at the run and flush the index. Both copies of each entry now exist.
4. Write the current states of the victims' ledgers, then a FILES record without the victims.
5. Delete the victims.

A read error never counts as the absence of a record. The index names what an unreadable part of a
file has, and the file stays if a live entry cannot be read.
"""

import logging
import random
import struct
from array import array
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import batched
from typing import Final

from bookie.index import IndexBatch
from bookie.log import files_record, place_records
from bookie.log_files import file_name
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

_COMMIT_BYTES: Final = 1 << 20  # small, because the log's commits wait behind these writes
_COMMIT_RECORDS: Final = 1_024
_LOOKUP_BYTES: Final = 2 << 10
"""The estimated cost of one index lookup, as a number of bytes read from a file."""
_INDEXED_AT_ONCE: Final = 256
CARRIED_AT_ONCE: Final = 512
"""The most states in one write. A file can have the tombstones of a whole day's deletions."""
_LIVE: Final = struct.Struct(">QQQQI")
"""The binary layout of an entry's ledger id, entry id and location, for compaction's work list.

The packed values sort by ledger id and entry id. Packing saves memory, because there may be a
million entries.
"""

_log = logging.getLogger(__name__)


def _pack_live(ledger_id: LedgerId, entry_id: EntryId, location: Location) -> bytes:
    return _LIVE.pack(ledger_id, entry_id, *location)


def _unpack_live(live: bytes) -> tuple[LedgerId, EntryId, Location]:
    ledger_id, entry_id, file_id, offset, length = _LIVE.unpack(live)
    return LedgerId(ledger_id), EntryId(entry_id), Location(FileId(file_id), offset, length)


class _Moved:
    """The offsets and entry ids of the records in a new run, packed for the same reason."""

    def __init__(self) -> None:
        self._numbers = array("Q")
        self.size_bytes = 0

    def add(self, offset: int, entry_ids: range) -> None:
        self._numbers.extend((offset, entry_ids.start, entry_ids.stop))

    def __iter__(self) -> Iterator[tuple[int, range]]:
        for offset, start, stop in batched(self._numbers, 3, strict=True):
            yield offset, range(start, stop)


@dataclass(frozen=True, slots=True)
class CompactionResult:
    """The result of compacting some files.

    `short_of_bytes` is the additional free space that compaction needs to continue.
    """

    victims: tuple[FileId, ...] = ()
    moved_entries: int = 0
    freed_bytes: int = 0
    short_of_bytes: int = 0
    moved_bytes: int = 0


class Mover:
    """Removes the files of one bookie. The caller must let one call end before it makes the next.

    The asynchronous methods raise StorageError, but lose no data.
    """

    def __init__(self, storage: BookieStorage, random_: random.Random) -> None:
        self._storage = storage
        self._random = random_
        self._unmovable: dict[FileId, tuple[LedgerId, EntryId, Location]] = {}
        """For each file that was kept, the damaged entry that could not be copied."""
        self._undeleted: set[FileId] = set()
        """The files that are closed, but whose deletion has not succeeded."""
        self._run_bytes: dict[FileId, int] = {}
        """The size of the records in each run that this process has written."""

    def is_wholly_live(self, file_id: FileId) -> bool:
        """Return whether this is a run of which no ledger was deleted since it was written."""
        return self._run_bytes.get(file_id) == self._storage.files.live_bytes(file_id)

    def unreadable_ledger(self, file_id: FileId) -> LedgerId | None:
        """Return the ledger whose damaged entry keeps this file, if that entry is still needed."""
        entry = self._unmovable.get(file_id)
        return entry[0] if entry is not None and self._is_live(*entry) else None

    async def read_damage_again(self) -> None:
        """Release the files that were kept for an entry that is readable now."""
        for file_id, (_, _, location) in [*self._unmovable.items()]:
            if not await self._storage.files.is_damaged(location):
                del self._unmovable[file_id]

    async def delete_unlisted(self) -> None:
        """Delete the run or the victims that an interrupted removal left behind."""
        storage, files = self._storage, self._storage.files
        if self._undeleted:
            await self._delete(sorted(self._undeleted))
        unlisted = [file_id for file_id in files.ids() if file_id not in files.listed]
        # The last FILES record may still list them.
        if unlisted and await storage.pending.write([files_record(files)]):
            await self._delete(unlisted)

    async def remove(self, batch: list[FileId], job: Job) -> CompactionResult:
        """Remove these files, except those with an unreadable live entry. All must be indexed."""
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
        moved_bytes = await self._move(live, job) if live else 0
        if moved_bytes is None:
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
        return CompactionResult(tuple(victims), len(live), freed, moved_bytes=moved_bytes)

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

    async def _move(self, live: list[bytes], job: Job) -> int | None:
        """Copy the entries to a run, and return their size, or None if the victims must stay."""
        storage, files = self._storage, self._storage.files
        run_id, run = await files.create(run=True)
        try:
            moved = await self._write_run(run_id, run, live, job)
        except StorageError:
            # A run that is not listed only wastes space.
            await self._delete([run_id])
            raise
        self._run_bytes[run_id] = moved.size_bytes
        files.listed.add(run_id)
        if not await storage.pending.write([files_record(files)]):
            files.listed.discard(run_id)
            return None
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
        # A reopened index may point at the victims again.
        return moved.size_bytes if storage.indexer.reopenings == reopenings else None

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
            moved.size_bytes += end - start - COMMIT_HEADER_BYTES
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
            self._unmovable.pop(file_id, None)
            self._run_bytes.pop(file_id, None)
            self._undeleted.add(file_id)
            await files.unlink(file_id)
            self._undeleted.remove(file_id)
        await files.usage.drop_files(kept=files)
