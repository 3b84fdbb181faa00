"""Reads a log file from start to end, skipping damaged parts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from bookie.record import (
    COMMIT_HEADER_BYTES,
    COMMIT_MAGIC,
    FILE_HEADER_BYTES,
    RECORD_HEADER_BYTES,
    CommitHeader,
    FileId,
    LogPosition,
    RecordHeader,
    parse_commit_header,
    parse_file_header,
    parse_record_header,
)
from magnetar.errors import InvalidFrame, StorageError
from magnetar.runtime.disk import AppendFile, OutOfResources

_SEARCH_BYTES: Final = 1 << 20
_READ_AHEAD_BYTES: Final = 1 << 20


class Readable(Protocol):
    """What a scan needs of a file."""

    @property
    def size_bytes(self) -> int: ...

    def read_at(self, offset: int, length: int) -> bytes: ...


class ReadAhead:
    """A file whose next commit is loaded off the event loop. Only damage needs other reads."""

    def __init__(self, file: AppendFile) -> None:
        self.size_bytes = file.size_bytes
        self._file = file
        self._offset = 0
        self._data = b""

    async def load_commit(self, offset: int) -> None:
        """Load the commit at this offset. Offset 0 means the file's header and first commit."""
        start = max(offset, FILE_HEADER_BYTES)
        with suppress(StorageError):  # the scan finds out which part is unreadable
            await self._load(offset, start + COMMIT_HEADER_BYTES)
            if start < self.size_bytes and (header := _commit_at(self, start, nonce=None)):
                await self._load(offset, header.end)

    async def _load(self, offset: int, end: int) -> None:
        if min(end, self.size_bytes) > max(self._offset + len(self._data), offset):
            end = min(max(end + COMMIT_HEADER_BYTES, offset + _READ_AHEAD_BYTES), self.size_bytes)
            (self._data,) = await self._file.read_ranges([(offset, end - offset)])
            self._offset = offset

    def read_at(self, offset: int, length: int) -> bytes:
        start = offset - self._offset
        if 0 <= start <= len(self._data) - length:
            return self._data[start : start + length]
        return self._file.read_at(offset, length)


@dataclass(frozen=True, slots=True)
class FoundRecord:
    """A record with an intact header, whose body may be damaged."""

    offset: int
    header: RecordHeader
    body: bytes
    body_is_intact: bool


@dataclass(frozen=True, slots=True)
class FoundCommit:
    """A commit with an intact header. It lists only the records that have intact headers too."""

    file_id: FileId
    header: CommitHeader
    records: list[FoundRecord]
    damaged_at: int | None
    """The offset of the first damaged record header, or None.

    No record from there to the end of the commit can be identified.
    """

    @property
    def is_intact(self) -> bool:
        """Whether all record headers and bodies of the commit are intact."""
        return self.damaged_at is None and all(record.body_is_intact for record in self.records)

    @property
    def end(self) -> LogPosition:
        """The position after the commit."""
        return LogPosition(self.file_id, self.header.end)

    @property
    def damage(self) -> Damage | None:
        """The part of the commit in which no record can be identified, if there is one."""
        if self.damaged_at is None:
            return None
        return Damage(LogPosition(self.file_id, self.damaged_at), self.header.end)


@dataclass(frozen=True, slots=True)
class Damage:
    """A damaged region whose contents cannot be identified."""

    start: LogPosition
    end: int


def scan_file(file: Readable, file_id: FileId, start: int = 0) -> Iterator[FoundCommit | Damage]:
    """Yield the file's commits, and a `Damage` for each unreadable region.

    The scan begins at the offset `start`, which must be 0 or the end of a commit. Raises
    OutOfResources.
    """
    size = file.size_bytes
    nonce = _nonce(file, file_id)
    offset = max(start, FILE_HEADER_BYTES)
    if nonce is None and start == 0 and size > 0:
        yield Damage(LogPosition(file_id, 0), min(size, FILE_HEADER_BYTES))
    while offset < size:
        header = _commit_at(file, offset, nonce)
        if header is None:
            following = _next_commit(file, offset + 1, size, nonce)
            yield Damage(LogPosition(file_id, offset), following)
            offset = following
            continue
        nonce = header.nonce
        yield _commit(file, file_id, header)
        offset = header.end


def is_zeroed_end(file: Readable, damage: Damage) -> bool:
    """Return whether the region has only zeros, and reaches the end of the file.

    After the durable mark, that is space for commits. Before it, it is a loss (R25).
    """
    if damage.end != file.size_bytes:
        return False
    for offset in range(damage.start.offset, damage.end, _SEARCH_BYTES):
        length = min(_SEARCH_BYTES, damage.end - offset)
        if _read(file, offset, length) != bytes(length):
            return False
    return True


def missing_before(file: Readable, file_id: FileId, end: int) -> Iterator[Damage]:
    """Yield what is missing if the file's commits stop in zeros before the offset `end`."""
    if _read(file, end - 1, 1) != b"\0":
        return
    for found in scan_file(file, file_id, _last_commit_before(file, file_id, end)):
        damage = found if isinstance(found, Damage) else found.damage
        if damage is not None and damage.start.offset < end:
            yield damage


def _last_commit_before(file: Readable, file_id: FileId, end: int) -> int:
    """Return the offset of the last valid commit header that starts before `end`, or 0."""
    nonce = _nonce(file, file_id)
    while end > 0:
        offset = max(end - _SEARCH_BYTES, 0)
        window = _read(file, offset, end - offset + len(COMMIT_MAGIC) - 1)
        at = len(window)
        while (at := window.rfind(COMMIT_MAGIC, 0, at)) >= 0:
            if _commit_at(file, offset + at, nonce) is not None:
                return offset + at
        end = offset
    return 0


def _read(file: Readable, offset: int, length: int) -> bytes:
    """Read a range of the file, or return b"" on a disk error.

    OutOfResources (no memory or file descriptors) is passed on to the caller, so that it is not
    mistaken for damaged data.
    """
    try:
        return file.read_at(offset, length)
    except OutOfResources:
        raise
    except StorageError:
        return b""


def _nonce(file: Readable, file_id: FileId) -> int | None:
    try:
        header = parse_file_header(_read(file, 0, FILE_HEADER_BYTES))
    except InvalidFrame:
        return None
    return header.nonce if header.file_id == file_id else None


def _commit_at(file: Readable, offset: int, nonce: int | None) -> CommitHeader | None:
    """Return the commit header at `offset`, or None if there is no valid one.

    A header is invalid if it is damaged, or was written for another file or offset.
    """
    try:
        header = parse_commit_header(_read(file, offset, COMMIT_HEADER_BYTES))
    except InvalidFrame:
        return None
    if header.offset != offset or (nonce is not None and header.nonce != nonce):
        return None
    return header


def _next_commit(file: Readable, offset: int, size: int, nonce: int | None) -> int:
    """Return the offset of the next valid commit header, or the size of the file."""
    while offset < size:
        # Continue after unreadable sectors.
        window = _read(file, offset, _SEARCH_BYTES + len(COMMIT_MAGIC) - 1)
        at = window.find(COMMIT_MAGIC)
        while at >= 0:
            if _commit_at(file, offset + at, nonce) is not None:
                return offset + at
            at = window.find(COMMIT_MAGIC, at + 1)
        offset += _SEARCH_BYTES
    return size


def _commit(file: Readable, file_id: FileId, header: CommitHeader) -> FoundCommit:
    start = header.offset + COMMIT_HEADER_BYTES
    data = _read(file, start, header.body_length)
    records: list[FoundRecord] = []
    at = 0
    for _ in range(header.record_count):
        body_at = at + RECORD_HEADER_BYTES
        try:
            found = parse_record_header(data[at:body_at])
        except InvalidFrame:
            return FoundCommit(file_id, header, records, start + at)
        body = data[body_at : body_at + found.length]
        records.append(FoundRecord(start + at, found, body, found.body_is_intact(body)))
        at = body_at + found.length
    return FoundCommit(file_id, header, records, None)
