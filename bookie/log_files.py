"""Names, opens and reads the log files, and tracks how much undeleted data they hold.

Readers do not `await` between looking up a location and calling `fetch`, and a deletion waits for
the fetches in progress. So compaction cannot make an intact record look damaged (R16).
"""

import asyncio
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from itertools import groupby
from operator import attrgetter
from typing import Final

from bookie.record import RECORD_HEADER_BYTES, FileId, Location, RecordHeader, parse_record_header
from bookie.scan import Damage, FoundCommit, ReadAhead, scan_file
from bookie.usage import Usage
from magnetar.errors import CorruptRecord, InvalidFrame, StorageError
from magnetar.runtime.disk import AppendFile, ByteRange, Disk, OutOfResources

_LOG: Final = "log-"
_RUN: Final = "run-"
_PROBED_BYTES: Final = 1 << 20
_LARGE_BYTES: Final = 16 << 10  # from this size on, a range of its own is cheaper than a copy

Record = tuple[RecordHeader, bytes]


class DamagedRecord(CorruptRecord):
    """The index points to a log record that cannot be read."""


def file_id_of(number: int, run: bool = False) -> FileId:
    """Return the id of the file with this number. `run` is true if compaction wrote the file."""
    return FileId(2 * number + run)


def is_run(file_id: FileId) -> bool:
    """Return whether the file is a run, which is a file written by compaction."""
    return file_id % 2 == 1


def file_name(file_id: FileId) -> str:
    """Return the file's name on disk."""
    return f"{_RUN if is_run(file_id) else _LOG}{file_id // 2:012d}"


def parse_file_name(name: str) -> FileId | None:
    """Return the file id for a file name, or None if the file is not part of the log."""
    head, digits = name[:4], name[4:]
    if head not in (_LOG, _RUN) or not digits.isdigit():
        return None
    return file_id_of(int(digits), head == _RUN)


class LogFiles:
    """The open log files by id, and the bytes that each ledger has in them."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self._open: dict[FileId, AppendFile] = {}
        self._readers: Counter[FileId] = Counter()
        self._read_ended = asyncio.Event()
        self.usage = Usage()
        self.ledgers_with_state: dict[FileId, array[int]] = {}
        """For each file created since startup, the ledgers that have a state record in it."""
        self.listed: set[FileId] = set()
        """The files that belong to the log. Compaction adds a file once it is complete."""
        self._next_number = 1
        self.replayed_bytes = 0
        """The number of bytes that the replay at startup has read so far."""

    async def open_present(self) -> None:
        """Open all log files on the disk."""
        for name in (*self.disk.names(_LOG), *self.disk.names(_RUN)):
            file_id = parse_file_name(name)
            if file_id is not None:
                self._open[file_id] = await self.disk.open(name)
                self.reserve(file_id)

    def reserve(self, file_id: FileId) -> None:
        """Make sure that new files get higher ids than `file_id`, so that no id is reused."""
        self._next_number = max(self._next_number, file_id // 2 + 1)

    async def create(self, run: bool = False) -> tuple[FileId, AppendFile]:
        """Create a file and sync its directory entry."""
        file_id = file_id_of(self._next_number, run)
        self._next_number += 1
        file = await self.disk.create(file_name(file_id))
        self._open[file_id] = file
        if not run:
            self.listed.add(file_id)
            self.ledgers_with_state[file_id] = array("Q")
        return file_id, file

    async def unlink(self, file_id: FileId) -> None:
        """Delete the file. The caller must ensure that nothing refers to the file any more."""
        while file_id in self._readers:
            self._read_ended.clear()
            await self._read_ended.wait()
        file = self._open.pop(file_id, None)
        self.ledgers_with_state.pop(file_id, None)
        self.listed.discard(file_id)
        if file is not None:
            file.close()  # close first: the last close of a deleted file waits for the device
        await self.disk.unlink(file_name(file_id))

    def ids(self) -> tuple[FileId, ...]:
        """Return the ids of all existing files, in ascending order."""
        return tuple(sorted(self._open))

    def __getitem__(self, file_id: FileId) -> AppendFile:
        return self._open[file_id]

    def __contains__(self, file_id: object) -> bool:
        return file_id in self._open

    def total_bytes(self) -> int:
        """Return the total size of all files."""
        return sum(file.size_bytes for file in self._open.values())

    def live_bytes(self, file_id: FileId) -> int:
        """Return how many bytes in the file belong to undeleted ledgers."""
        return self.usage.file_bytes(file_id)

    async def fetch(self, locations: list[Location], *, urgent: bool = False) -> Iterator[Record]:
        """Read the records at these locations off the event loop.

        The iterator raises CorruptRecord when it reaches a record that is damaged or unreadable.
        """
        by_file = [[*group] for _, group in groupby(locations, attrgetter("file_id"))]
        parts: list[bytes] = []
        with self._reading([group[0].file_id for group in by_file]):
            try:
                for group in by_file:
                    await self._fetch(group, parts, urgent)
            except CorruptRecord as error:
                return _records(locations, parts, error)
        return _records(locations, parts)

    async def _fetch(self, locations: list[Location], parts: list[bytes], urgent: bool) -> None:
        try:
            file = self._existing(locations[0].file_id)
            parts += await file.read_ranges(_ranges(locations), urgent=urgent)
        except StorageError as error:
            if len(locations) == 1:
                raise _unreadable(error) from error
            for location in locations:  # the bad sector may lie between them
                await self._fetch([location], parts, urgent)

    def read_now(self, location: Location) -> Record:
        """Read one record on the event loop, for an add, which must keep its place in the order.

        Raises CorruptRecord.
        """
        try:
            file = self._existing(location.file_id)
            parts = [file.read_at(offset, length) for offset, length in _ranges([location])]
        except StorageError as error:
            raise _unreadable(error) from error
        return next(_records([location], parts))

    async def scan(self, file_id: FileId) -> AsyncIterator[FoundCommit | Damage]:
        """Do `scan_file` with reads off the event loop. It ends early if the file is deleted."""
        file = ReadAhead(self[file_id])
        commits = scan_file(file, file_id)
        offset = 0
        while file_id in self:
            with self._reading([file_id]):
                await file.load_commit(offset)
            if (found := next(commits, None)) is None:
                return
            offset = found.end if isinstance(found, Damage) else found.header.end
            yield found

    @contextmanager
    def _reading(self, file_ids: list[FileId]) -> Iterator[None]:
        for file_id in file_ids:
            self._readers[file_id] += 1
        try:
            yield
        finally:
            for file_id in file_ids:
                self._readers[file_id] -= 1
                if not self._readers[file_id]:
                    self._readers.pop(file_id)
                    self._read_ended.set()

    def _existing(self, file_id: FileId) -> AppendFile:
        if file_id not in self._open:
            raise DamagedRecord(f"log file {file_name(file_id)} is missing")
        return self._open[file_id]

    async def is_damaged(self, location: Location) -> bool:
        """Return whether the record is damaged.

        Raises CorruptRecord if a temporary read error prevents the check.
        """
        try:
            next(await self.fetch([location]))
        except DamagedRecord:
            return True
        return False

    async def can_read(self, file_id: FileId, start: int, end: int) -> bool:
        """Return whether the disk reads these bytes of a file without an error."""
        with self._reading([file_id]):
            try:
                for offset in range(start, end, _PROBED_BYTES):
                    length = min(_PROBED_BYTES, end - offset)
                    await self._existing(file_id).read_ranges([(offset, length)])
            except StorageError:
                return False
        return True

    def close(self) -> None:
        """Close all files."""
        for file in self._open.values():
            file.close()
        self._open.clear()


def _unreadable(error: StorageError) -> CorruptRecord:
    if isinstance(error, OutOfResources):  # not DamagedRecord: the disk is not at fault
        return CorruptRecord(f"too few system resources to read the log ({error}); try again")
    return DamagedRecord(str(error))


def _ranges(locations: list[Location]) -> list[ByteRange]:
    ranges: list[ByteRange] = []
    for _, offset, length in locations:
        if length < _LARGE_BYTES:
            ranges.append((offset, RECORD_HEADER_BYTES + length))
        else:
            ranges += (offset, RECORD_HEADER_BYTES), (offset + RECORD_HEADER_BYTES, length)
    return ranges


def _records(
    locations: list[Location], parts: list[bytes], error: CorruptRecord | None = None
) -> Iterator[Record]:
    """Verify and yield the records whose `_ranges` were read, then raise `error`, if any."""
    rest = iter(parts)
    for location, part in zip(locations, rest, strict=False):
        body = part[RECORD_HEADER_BYTES:] if location.length < _LARGE_BYTES else next(rest)
        yield _record(location, part, body)
    if error is not None:
        raise error


def _record(location: Location, encoded_header: bytes, body: bytes) -> Record:
    try:
        header = parse_record_header(encoded_header)
    except InvalidFrame as error:
        place = f"{file_name(location.file_id)} at offset {location.offset}"
        raise DamagedRecord(f"the record header is damaged in {place}: {error}") from error
    if header.length != location.length or not header.body_is_intact(body):
        raise DamagedRecord(
            f"the record body is damaged in {file_name(location.file_id)} at offset"
            f" {location.offset}"
        )
    return header, body
