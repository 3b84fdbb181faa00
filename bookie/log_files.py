"""Names, opens and reads the log files, and tracks how much undeleted data they hold.

A file stays open until it is deleted. Readers do not `await` between looking up a location and
reading it, so compaction cannot delete the file in between.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bookie.record import RECORD_HEADER_BYTES, FileId, Location, RecordHeader, parse_record_header
from bookie.usage import Usage
from magnetar.errors import CorruptRecord, InvalidFrame, StorageError
from magnetar.ids import LedgerId
from magnetar.runtime.disk import AppendFile, Disk, OutOfResources

_LOG: Final = "log-"
_RUN: Final = "run-"
_MERGE_BYTES: Final = 8 << 20
_LARGE_BYTES: Final = 64 << 10  # from this size on, a read of its own is cheaper than a copy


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
        self.usage = Usage()
        self.ledgers_with_state: dict[FileId, set[LedgerId]] = {}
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
            self.ledgers_with_state[file_id] = set()
        return file_id, file

    async def unlink(self, file_id: FileId) -> None:
        """Delete the file. The caller must ensure that nothing refers to the file any more."""
        file = self._open.pop(file_id, None)
        self.usage.drop_file(file_id)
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

    def __contains__(self, file_id: FileId) -> bool:
        return file_id in self._open

    def total_bytes(self) -> int:
        """Return the total size of all files."""
        return sum(file.size_bytes for file in self._open.values())

    def live_bytes(self, file_id: FileId) -> int:
        """Return how many bytes in the file belong to undeleted ledgers."""
        return self.usage.file_bytes(file_id)

    def read(self, locations: list[Location]) -> Iterator[tuple[RecordHeader, bytes]]:
        """Yield the header and body of the record at each location.

        Adjacent small records are fetched with one read. Raises CorruptRecord.
        """
        at = 0
        while at < len(locations):
            first = locations[at]
            end, after = first.offset + RECORD_HEADER_BYTES + first.length, at + 1
            if first.length >= _LARGE_BYTES:
                header = self._read_at(first.file_id, first.offset, RECORD_HEADER_BYTES)
                body = self._read_at(first.file_id, end - first.length, first.length)
                yield _record(first, header, body)
                at = after
                continue
            while after < len(locations) and end - first.offset < _MERGE_BYTES:
                following = locations[after]
                if following.file_id != first.file_id or following.offset != end:
                    break
                if following.length >= _LARGE_BYTES:
                    break
                end += RECORD_HEADER_BYTES + following.length
                after += 1
            data = self._read_at(first.file_id, first.offset, end - first.offset)
            for location in locations[at:after]:
                start = location.offset - first.offset + RECORD_HEADER_BYTES
                header = data[start - RECORD_HEADER_BYTES : start]
                yield _record(location, header, data[start : start + location.length])
            at = after

    def _read_at(self, file_id: FileId, offset: int, length: int) -> bytes:
        file = self._open.get(file_id)
        if file is None:
            raise DamagedRecord(f"log file {file_name(file_id)} is missing")
        try:
            return file.read_at(offset, length)
        except OutOfResources as error:
            raise CorruptRecord(  # not DamagedRecord: the disk is not at fault
                f"too few system resources to read the log ({error}); try again"
            ) from error
        except StorageError as error:
            raise DamagedRecord(str(error)) from error

    def is_damaged(self, location: Location) -> bool:
        """Return whether the record is damaged.

        Raises CorruptRecord if a temporary read error prevents the check.
        """
        try:
            next(self.read([location]))
        except DamagedRecord:
            return True
        return False

    def close(self) -> None:
        """Close all files."""
        for file in self._open.values():
            file.close()
        self._open.clear()


def _record(location: Location, encoded_header: bytes, body: bytes) -> tuple[RecordHeader, bytes]:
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
