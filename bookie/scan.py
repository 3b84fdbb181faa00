"""Reads a log file from start to end, skipping damaged parts.

A read error hides only the pages that fail. The scan reports them, because they may have had
anything (R29).
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from bookie.record import (
    COMMIT_HEADER_BYTES,
    COMMIT_MAGIC,
    FILE_HEADER_BYTES,
    RECORD_HEADER_BYTES,
    CommitHeader,
    FileId,
    LogPosition,
    RecordHeader,
    RecordKind,
    parse_commit_header,
    parse_file_header,
    parse_record_header,
)
from magnetar.errors import InvalidFrame, StorageError
from magnetar.runtime.disk import AppendFile, OutOfResources

PAGE_BYTES: Final = 4096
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
        with suppress(StorageError, InvalidFrame):  # the scan finds out what is damaged
            await self._load(offset, start + COMMIT_HEADER_BYTES)
            header = parse_commit_header(self.read_at(start, COMMIT_HEADER_BYTES))
            if header.offset == start:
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


class Unreadable(NamedTuple):
    """Consecutive pages for which the disk has returned an error."""

    file_id: FileId
    start: int
    end: int
    cause: str


class _Pages:
    """A file whose unreadable pages read as zeros. A page that has failed is not tried again."""

    def __init__(self, file: Readable, file_id: FileId) -> None:
        self.file_id = file_id
        self.size_bytes = file.size_bytes
        self._file = file
        self._causes: dict[int, str] = {}

    def read(self, offset: int, length: int) -> bytes:
        """Read a range. Raises OutOfResources, so that it is not mistaken for damaged data."""
        end = min(offset + length, self.size_bytes)
        pages = _pages(offset, end)
        if not self._causes or self._causes.keys().isdisjoint(pages):
            try:
                return self._file.read_at(offset, length)
            except OutOfResources:
                raise
            except StorageError:
                pass
        return b"".join(map(self._page, pages))[offset - pages.start : end - pages.start]

    def _page(self, offset: int) -> bytes:
        if offset not in self._causes:
            try:
                return self._file.read_at(offset, PAGE_BYTES)
            except OutOfResources:
                raise
            except StorageError as error:
                self._causes[offset] = str(error.__cause__ or error)
        return bytes(PAGE_BYTES)

    def unreadable(self, start: int, end: int) -> tuple[Unreadable, ...]:
        """Return the pages in this range that have failed so far."""
        places: list[Unreadable] = []
        for offset in sorted(filter(_pages(start, end).__contains__, self._causes)):
            page_end = min(offset + PAGE_BYTES, self.size_bytes)
            if places and places[-1].end == offset:
                places[-1] = places[-1]._replace(end=page_end)
            else:
                places.append(Unreadable(self.file_id, offset, page_end, self._causes[offset]))
        return tuple(places)

    def damage(self, start: int, end: int) -> Damage:
        return Damage(LogPosition(self.file_id, start), end, self.unreadable(start, end))


def _pages(start: int, end: int) -> range:
    return range(start - start % PAGE_BYTES, end, PAGE_BYTES)


@dataclass(frozen=True, slots=True)
class FoundRecord:
    """A record with an intact header, whose body may be damaged."""

    offset: int
    header: RecordHeader
    body: bytes
    body_is_intact: bool

    @property
    def end(self) -> int:
        return self.offset + RECORD_HEADER_BYTES + self.header.length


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
    unreadable: tuple[Unreadable, ...] = ()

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
        return None if self.damaged_at is None else self.damage_in(self.damaged_at, self.header.end)

    def damage_in(self, start: int, end: int) -> Damage:
        """Describe a damaged part of the commit."""
        places = tuple(
            pages for pages in self.unreadable if pages.start < end and start < pages.end
        )
        return Damage(LogPosition(self.file_id, start), end, places)


@dataclass(frozen=True, slots=True)
class Damage:
    """A damaged region whose contents cannot be identified."""

    start: LogPosition
    end: int
    unreadable: tuple[Unreadable, ...] = ()
    """The pages in it that could not be read. If there are any, the region may be intact."""


def scan_file(file: Readable, file_id: FileId, start: int = 0) -> Iterator[FoundCommit | Damage]:
    """Yield the file's commits, and a `Damage` for each region between them.

    The scan begins at the offset `start`, which must be 0 or the end of a commit. Raises
    OutOfResources.
    """
    pages = _Pages(file, file_id)
    nonce = _nonce(pages)
    offset = max(start, FILE_HEADER_BYTES)
    if nonce is None and start == 0 and pages.size_bytes > 0:
        yield pages.damage(0, min(pages.size_bytes, FILE_HEADER_BYTES))
    while offset < pages.size_bytes:
        header = _commit_at(pages, offset, nonce)
        if header is None:
            following = _next_commit(pages, offset + 1, nonce)
            yield pages.damage(offset, following)
            offset = following
            continue
        nonce = header.nonce
        yield _commit(pages, header)
        offset = header.end


def is_zeroed_end(file: Readable, damage: Damage) -> bool:
    """Return whether the region has only zeros, and reaches the end of the file.

    After the durable mark, that is space for commits. Before it, it is a loss (R25).
    """
    if damage.end != file.size_bytes or damage.unreadable:
        return False
    pages = _Pages(file, damage.start.file_id)
    for offset in range(damage.start.offset, damage.end, _SEARCH_BYTES):
        length = min(_SEARCH_BYTES, damage.end - offset)
        if pages.read(offset, length) != bytes(length):
            return False
    return True


def missing_before(file: Readable, file_id: FileId, end: int) -> Iterator[Damage]:
    """Yield what is missing if the file's commits stop in zeros before the offset `end`."""
    pages = _Pages(file, file_id)
    if pages.read(end - 1, 1) != b"\0":
        return
    for region in scan_file(file, file_id, _last_commit_before(pages, end)):
        damage = region if isinstance(region, Damage) else region.damage
        if damage is not None and damage.start.offset < end and not damage.unreadable:
            yield damage


def entries_in(file: Readable, damage: Damage) -> Iterator[FoundRecord]:
    """Search a damaged region for intact ADD records.

    Unlike a commit, a record has no nonce. So the body of a record whose header is lost could
    contain bytes that pass for one.
    """
    start = damage.start.offset
    data = _Pages(file, damage.start.file_id).read(start, damage.end - start)
    at = 0
    while (at := data.find(bytes([RecordKind.ADD, 0]), at)) >= 0:
        record = _record_at(data, at, start)
        if record is not None and record.body_is_intact:
            yield record
            at = record.end - start
        else:
            at += 1


def _last_commit_before(pages: _Pages, end: int) -> int:
    """Return the offset of the last valid commit header that starts before `end`, or 0."""
    nonce = _nonce(pages)
    while end > 0:
        offset = max(end - _SEARCH_BYTES, 0)
        window = pages.read(offset, end - offset + len(COMMIT_MAGIC) - 1)
        at = len(window)
        while (at := window.rfind(COMMIT_MAGIC, 0, at)) >= 0:
            if _commit_at(pages, offset + at, nonce) is not None:
                return offset + at
        end = offset
    return 0


def _nonce(pages: _Pages) -> int | None:
    try:
        header = parse_file_header(pages.read(0, FILE_HEADER_BYTES))
    except InvalidFrame:
        return None
    return header.nonce if header.file_id == pages.file_id else None


def _commit_at(pages: _Pages, offset: int, nonce: int | None) -> CommitHeader | None:
    """Return the commit header at `offset`, or None if there is no valid one.

    A header is invalid if it is damaged, or was written for another file or offset.
    """
    try:
        header = parse_commit_header(pages.read(offset, COMMIT_HEADER_BYTES))
    except InvalidFrame:
        return None
    if header.offset != offset or (nonce is not None and header.nonce != nonce):
        return None
    return header


def _next_commit(pages: _Pages, offset: int, nonce: int | None) -> int:
    """Return the offset of the next valid commit header, or the size of the file."""
    while offset < pages.size_bytes:
        window = pages.read(offset, _SEARCH_BYTES + len(COMMIT_MAGIC) - 1)
        at = window.find(COMMIT_MAGIC)
        while at >= 0:
            if _commit_at(pages, offset + at, nonce) is not None:
                return offset + at
            at = window.find(COMMIT_MAGIC, at + 1)
        offset += _SEARCH_BYTES
    return pages.size_bytes


def _commit(pages: _Pages, header: CommitHeader) -> FoundCommit:
    start = header.offset + COMMIT_HEADER_BYTES
    data = pages.read(start, header.body_length)
    records: list[FoundRecord] = []
    at, damaged_at = 0, None
    for _ in range(header.record_count):
        if (record := _record_at(data, at, start)) is None:
            damaged_at = start + at
            break
        records.append(record)
        at = record.end - start
    unreadable = pages.unreadable(start, header.end)
    return FoundCommit(pages.file_id, header, records, damaged_at, unreadable)


def _record_at(data: bytes, at: int, data_offset: int) -> FoundRecord | None:
    body_at = at + RECORD_HEADER_BYTES
    try:
        header = parse_record_header(data[at:body_at])
    except InvalidFrame:
        return None
    body = data[body_at : body_at + header.length]
    return FoundRecord(data_offset + at, header, body, header.body_is_intact(body))
