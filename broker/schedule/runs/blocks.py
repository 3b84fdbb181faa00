"""The format of a run's ledger: one block per entry, little-endian.

    u32 crc32c      over everything after it
    u8  version 1, u8 kind, u16 0, u32 count
    kind 1, messages: as many i64 numbers in the schedule, then an entry's client part with the
        messages in the order of (due time, number); its delivery times are the due times, its
        provenance says what names them
    kind 2, tombstones: due times, then numbers: marks of messages in other runs that do not fire
        there any more, being cancelled or moved; in order
    kind 3, names: packed by zlib: i64 ledgers, i64 entries, u32 indexes, i64 due times, i64
        numbers, u8 fates: what names a message, its mark here, and what it is known for; in the
        order of the names
    kind 4, foot: the last entry of every run, see `Footer`

A run's blocks are sorted by kind.
"""

from __future__ import annotations

import struct
import zlib
from array import array
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from crc32c import crc32c

from magnetar.entry import EntryView, ScheduleMark, SchedulePlace
from magnetar.entry.layout import column_bytes, read_column
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.runtime.network import Buffer

_HEAD: Final = struct.Struct("<IBBHI")
_VERSION: Final = 1
_NAME_BYTES: Final = 8 * 4 + 4 + 1
_FOOTER: Final = struct.Struct("<qqqqqII")
_PLACE: Final = struct.Struct("<qqi")


class Kind(IntEnum):
    MESSAGES = 1
    TOMBSTONES = 2
    NAMES = 3
    FOOTER = 4


class Status(IntEnum):
    """The state of a message in a run's index of names."""

    SCHEDULED = 0
    """The mark is the message's original one."""
    MOVED = 1
    """The message was moved to this mark."""
    CANCELLED = 2
    """The mark has no meaning."""


class Name(NamedTuple):
    """An index entry that maps a message's place to its mark and state."""

    place: SchedulePlace
    mark: ScheduleMark
    status: Status


class MarkBlock:
    """Sorted marks with their messages; `view` is None in a block of tombstones."""

    __slots__ = ("dues_ms", "sequences", "view")

    def __init__(self, dues_ms: array[int], sequences: array[int], view: EntryView | None) -> None:
        self.dues_ms = dues_ms
        self.sequences = sequences
        self.view = view

    def __len__(self) -> int:
        return len(self.sequences)


@dataclass(frozen=True, slots=True)
class Index:
    """For each block of one kind: its first mark, and the number of marks before it."""

    dues_ms: array[int]
    sequences: array[int]
    before: array[int]
    count: int
    """Total number of marks."""

    def __len__(self) -> int:
        return len(self.before)


class NameRange(NamedTuple):
    """A range that includes both ends."""

    first: SchedulePlace
    last: SchedulePlace

    @property
    def is_empty(self) -> bool:
        return self.last < self.first

    def holds(self, place: SchedulePlace) -> bool:
        return self.first <= place <= self.last

    def overlaps(self, other: NameRange) -> bool:
        """Whether the ranges overlap."""
        return (
            not self.is_empty
            and not other.is_empty
            and self.first <= other.last
            and other.first <= self.last
        )


NO_NAMES: Final = NameRange(SchedulePlace(0, 0, 0), SchedulePlace(0, 0, -1))


@dataclass(frozen=True, slots=True)
class NameIndex:
    """The first name of each block of names, the range of all names, and the range of cancelled or
    moved messages. An empty range ends before it begins."""

    ledger_ids: array[int]
    entry_ids: array[int]
    batch_indexes: array[int]
    every: NameRange
    changed: NameRange

    def __len__(self) -> int:
        return len(self.ledger_ids)


@dataclass(frozen=True, slots=True)
class Footer:
    """A run's footer: its indexes and its highest mark, `last`. The ledger has the blocks of
    messages first, then tombstones, then names."""

    messages: Index
    tombstones: Index
    names: NameIndex
    last: ScheduleMark
    message_bytes: int


def _with_checksum(kind: Kind, count: int, *parts: Buffer) -> bytes:
    body = b"".join((_HEAD.pack(0, _VERSION, kind, 0, count)[4:], *parts))
    return crc32c(body).to_bytes(4, "little") + body


def _verify_header(data: Buffer, kind: Kind) -> tuple[int, memoryview]:
    view = memoryview(data)
    if len(view) < _HEAD.size:
        raise CorruptRecord(f"a block of {len(view)} bytes is cut short")
    crc, version, found, _, count = _HEAD.unpack_from(view)
    if version != _VERSION or found != kind:
        raise CorruptRecord(f"not a block of {kind.name}: version {version}, kind {found}")
    if crc32c(view[4:]) != crc:
        raise CorruptRecord("a block's checksum does not match its bytes")
    return count, view[_HEAD.size :]


def encode_messages(sequences: array[int], batch: bytes) -> bytes:
    """A block of messages; `batch` holds them with their due times and names."""
    return _with_checksum(Kind.MESSAGES, len(sequences), column_bytes(sequences), batch)


def decode_messages(data: Buffer) -> MarkBlock:
    """Raises CorruptRecord."""
    count, rest = _verify_header(data, Kind.MESSAGES)
    try:
        sequences = read_column(rest, 0, "q", count)
        view = EntryView(rest[8 * count :], verify=False)
        dues_ms = array("q", view.delivery_times_ms())
    except InvalidFrame as error:
        raise CorruptRecord(f"a block of messages does not read: {error}") from error
    if not view.header.delayed or view.count != count:
        raise CorruptRecord("a block's messages and their numbers disagree")
    return MarkBlock(dues_ms, sequences, view)


def encode_tombstones(marks: list[ScheduleMark]) -> bytes:
    dues_ms = array("q", [mark.due_ms for mark in marks])
    sequences = array("q", [mark.sequence for mark in marks])
    return _with_checksum(
        Kind.TOMBSTONES, len(marks), column_bytes(dues_ms), column_bytes(sequences)
    )


def decode_tombstones(data: Buffer) -> MarkBlock:
    """Raises CorruptRecord."""
    count, rest = _verify_header(data, Kind.TOMBSTONES)
    try:
        return MarkBlock(
            read_column(rest, 0, "q", count), read_column(rest, 8 * count, "q", count), None
        )
    except InvalidFrame as error:
        raise CorruptRecord(f"a block of tombstones does not read: {error}") from error


def encode_names(names: list[Name]) -> bytes:
    columns = (
        column_bytes(array("q", [name.place.ledger_id for name in names])),
        column_bytes(array("q", [name.place.entry_id for name in names])),
        column_bytes(array("I", [name.place.batch_index for name in names])),
        column_bytes(array("q", [name.mark.due_ms for name in names])),
        column_bytes(array("q", [name.mark.sequence for name in names])),
        bytes([name.status for name in names]),
    )
    return _with_checksum(Kind.NAMES, len(names), zlib.compress(b"".join(columns), 1))


def decode_names(data: Buffer) -> list[Name]:
    """Raises CorruptRecord."""
    count, rest = _verify_header(data, Kind.NAMES)
    try:
        unpacked = memoryview(zlib.decompressobj().decompress(rest, count * _NAME_BYTES + 1))
        if len(unpacked) != count * _NAME_BYTES:
            raise CorruptRecord("the names do not fill their block")
        ledger_ids = read_column(unpacked, 0, "q", count)
        entry_ids = read_column(unpacked, 8 * count, "q", count)
        indexes = read_column(unpacked, 16 * count, "I", count)
        dues_ms = read_column(unpacked, 20 * count, "q", count)
        sequences = read_column(unpacked, 28 * count, "q", count)
        statuses = [Status(status) for status in unpacked[36 * count :]]
    except (InvalidFrame, ValueError, zlib.error) as error:
        raise CorruptRecord(f"a block of names does not read: {error}") from error
    return [
        Name(SchedulePlace(*place), ScheduleMark(*mark), status)
        for place, mark, status in zip(
            zip(ledger_ids, entry_ids, indexes, strict=True),
            zip(dues_ms, sequences, strict=True),
            statuses,
            strict=True,
        )
    ]


def encode_footer(footer: Footer) -> bytes:
    """The last entry of a run."""
    blocks = [len(footer.messages), len(footer.tombstones), len(footer.names)]
    fixed = _FOOTER.pack(
        footer.messages.count,
        footer.tombstones.count,
        footer.last.due_ms,
        footer.last.sequence,
        footer.message_bytes,
        *blocks[1:],
    )
    for place in (*footer.names.every, *footer.names.changed):
        fixed += _PLACE.pack(*place)
    columns = [
        column_bytes(column)
        for index in (footer.messages, footer.tombstones)
        for column in (index.dues_ms, index.sequences, index.before)
    ]
    names = footer.names
    columns += [
        column_bytes(names.ledger_ids),
        column_bytes(names.entry_ids),
        column_bytes(names.batch_indexes),
    ]
    return _with_checksum(Kind.FOOTER, blocks[0], fixed, *columns)


def decode_footer(data: Buffer) -> Footer:
    """Raises CorruptRecord."""
    message_blocks, rest = _verify_header(data, Kind.FOOTER)
    try:
        (messages, tombstones, due_ms, sequence, message_bytes, tombstone_blocks, name_blocks) = (
            _FOOTER.unpack_from(rest)
        )
        at = _FOOTER.size
        places: list[SchedulePlace] = []
        for _ in range(4):
            places.append(SchedulePlace(*_PLACE.unpack_from(rest, at)))
            at += _PLACE.size
        columns: list[array[int]] = []
        for count, typecodes in (
            (message_blocks, "qqq"),
            (tombstone_blocks, "qqq"),
            (name_blocks, "qqI"),
        ):
            for typecode in typecodes:
                columns.append(read_column(rest, at, typecode, count))
                at += count * columns[-1].itemsize
    except (struct.error, InvalidFrame) as error:
        raise CorruptRecord(f"the foot of a run does not read: {error}") from error
    if at != len(rest):
        raise CorruptRecord("the foot of a run has bytes after its end")
    (
        dues,
        sequences,
        before,
        tombstone_dues,
        tombstone_sequences,
        tombstones_before,
        ledger_ids,
        entry_ids,
        indexes,
    ) = columns
    return Footer(
        Index(dues, sequences, before, messages),
        Index(tombstone_dues, tombstone_sequences, tombstones_before, tombstones),
        NameIndex(ledger_ids, entry_ids, indexes, NameRange(*places[:2]), NameRange(*places[2:])),
        ScheduleMark(due_ms, sequence),
        message_bytes,
    )
