"""The format of a sorted run of delayed messages: a ledger with one block per entry.

All numbers are little-endian. Each block starts with::

    u32 crc32c      of the rest of the block
    u8  version 1, u8 kind, u16 0, u32 count

The blocks are sorted by kind, and the kind decides what follows:

1. Messages: `count` i64 sequence numbers, then a batch in the client's format, sorted by due time
   and sequence number. The batch's delivery times are the due times, and its provenance fields
   hold the message ids.
2. Tombstones: the due times, then the sequence numbers, sorted like messages. They identify
   messages in other runs that were cancelled or rescheduled.
3. Names, the index by message id: zlib-compressed columns of i64 ledger ids, i64 entry ids, u32
   batch indexes, i64 due times, i64 sequence numbers and u8 statuses, sorted by message id.
4. Keys (kind 5), the index by schedule key: rows of a 16-byte digest, i64 version, i64 due time,
   i64 sequence number and the message id, sorted by digest.
5. Footer (kind 4): the last entry of every run. See `Footer`.
"""

import struct
import zlib
from array import array
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from crc32c import crc32c

from broker.topic.schedule.runs.keys import ROW, KeyBlock, KeyFilter, KeyIndex
from magnetar.entry import EntryView, ScheduleMark, SchedulePlace
from magnetar.entry.layout import column_bytes, read_column
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.runtime.network import Buffer

_HEAD: Final = struct.Struct("<IBBHI")
_VERSION: Final = 1
_NAME_BYTES: Final = 8 * 4 + 4 + 1
_FOOTER: Final = struct.Struct("<qqqqqII")
_KEYS: Final = struct.Struct("<qqqII")
_DIGEST: Final = struct.Struct("16s")
_PLACE: Final = struct.Struct("<qqi")


class BlockKind(IntEnum):
    MESSAGES = 1
    TOMBSTONES = 2
    NAMES = 3
    FOOTER = 4
    KEYS = 5


class Status(IntEnum):
    """The state of a message, as recorded in a sorted run's message id index."""

    SCHEDULED = 0
    """The message still has its original due time."""
    MOVED = 1
    """The message was rescheduled, and the index entry has its new sort key."""
    CANCELLED = 2
    """The message was cancelled, so the sort key in the index entry is meaningless."""


class Name(NamedTuple):
    """An index entry that maps a message's id (`place`) to its sort key (`mark`) and state."""

    place: SchedulePlace
    mark: ScheduleMark
    status: Status


class MarkBlock:
    """A decoded block of a sorted run: due times, sequence numbers and the messages themselves.

    `view` is None in a block of tombstones.
    """

    __slots__ = ("dues_ms", "sequences", "view")

    def __init__(self, dues_ms: array[int], sequences: array[int], view: EntryView | None) -> None:
        self.dues_ms = dues_ms
        self.sequences = sequences
        self.view = view

    def __len__(self) -> int:
        return len(self.sequences)


@dataclass(frozen=True, slots=True)
class Index:
    """An index of a sorted run's message blocks or tombstone blocks.

    For each block, the index has the first sort key and the number of items in all earlier blocks.
    """

    dues_ms: array[int]
    sequences: array[int]
    before: array[int]
    count: int
    """Total number of messages or tombstones."""

    def __len__(self) -> int:
        return len(self.before)


class NameRange(NamedTuple):
    """An inclusive range of message ids. It is empty if `last` is before `first`."""

    first: SchedulePlace
    last: SchedulePlace

    @property
    def is_empty(self) -> bool:
        return self.last < self.first

    def holds(self, place: SchedulePlace) -> bool:
        return self.first <= place <= self.last

    def overlaps(self, other: NameRange) -> bool:
        """Return whether the ranges overlap."""
        return (
            not self.is_empty
            and not other.is_empty
            and self.first <= other.last
            and other.first <= self.last
        )


NO_NAMES: Final = NameRange(SchedulePlace(0, 0, 0), SchedulePlace(0, 0, -1))


@dataclass(frozen=True, slots=True)
class NameIndex:
    """A table for finding a message id in a sorted run's index, which is stored in blocks.

    The table has the first id of each block. `every` is the range of all ids in the run. `changed`
    is the range spanned by the cancelled and rescheduled messages.
    """

    ledger_ids: array[int]
    entry_ids: array[int]
    batch_indexes: array[int]
    every: NameRange
    changed: NameRange

    def __len__(self) -> int:
        return len(self.ledger_ids)


@dataclass(frozen=True, slots=True)
class Footer:
    """A sorted run's footer: its block indexes and its highest sort key, `last`.

    The ledger has the message blocks first, then the tombstone blocks, then the blocks of the
    message id index (`names`), then those of the schedule keys.
    """

    messages: Index
    tombstones: Index
    names: NameIndex
    last: ScheduleMark
    message_bytes: int
    keys: KeyIndex | None = None


def _with_checksum(kind: BlockKind, count: int, *parts: Buffer) -> bytes:
    body = b"".join((_HEAD.pack(0, _VERSION, kind, 0, count)[4:], *parts))
    return crc32c(body).to_bytes(4, "little") + body


def _verify_header(data: Buffer, kind: BlockKind) -> tuple[int, memoryview]:
    view = memoryview(data)
    if len(view) < _HEAD.size:
        raise CorruptRecord(
            f"truncated block in a ledger of delayed messages: only {len(view)} bytes"
        )
    crc, version, found, _, count = _HEAD.unpack_from(view)
    if version != _VERSION or found != kind:
        raise CorruptRecord(
            f"unexpected block in a ledger of delayed messages: expected version {_VERSION} and"
            f" kind {kind.value} ({kind.name}), got version {version} and kind {found}"
        )
    if crc32c(view[4:]) != crc:
        raise CorruptRecord("checksum mismatch in a block of a ledger of delayed messages")
    return count, view[_HEAD.size :]


def encode_messages(sequences: array[int], batch: bytes) -> bytes:
    """Encode a block of messages. `batch` contains the messages with their due times and ids."""
    return _with_checksum(BlockKind.MESSAGES, len(sequences), column_bytes(sequences), batch)


def decode_messages(data: Buffer) -> MarkBlock:
    """Decode a block of messages. Raises CorruptRecord."""
    count, rest = _verify_header(data, BlockKind.MESSAGES)
    try:
        sequences = read_column(rest, 0, "q", count)
        view = EntryView(rest[8 * count :], verify=False)
        dues_ms = array("q", view.delivery_times_ms())
    except InvalidFrame as error:
        raise CorruptRecord(f"cannot decode a block of delayed messages: {error}") from error
    if not view.header.delayed or view.count != count:
        raise CorruptRecord(
            "invalid block of delayed messages: its batch has the wrong number of messages or"
            " lacks delivery times"
        )
    return MarkBlock(dues_ms, sequences, view)


def encode_tombstones(marks: list[ScheduleMark]) -> bytes:
    dues_ms = array("q", [mark.due_ms for mark in marks])
    sequences = array("q", [mark.sequence for mark in marks])
    return _with_checksum(
        BlockKind.TOMBSTONES, len(marks), column_bytes(dues_ms), column_bytes(sequences)
    )


def decode_tombstones(data: Buffer) -> MarkBlock:
    """Decode a block of tombstones. Raises CorruptRecord."""
    count, rest = _verify_header(data, BlockKind.TOMBSTONES)
    try:
        return MarkBlock(
            read_column(rest, 0, "q", count), read_column(rest, 8 * count, "q", count), None
        )
    except InvalidFrame as error:
        raise CorruptRecord(f"cannot decode a block of tombstones: {error}") from error


@dataclass(frozen=True, slots=True)
class NameBlock:
    """A block of the message id index. A look-up builds only the entry that it finds."""

    ledger_ids: array[int]
    entry_ids: array[int]
    batch_indexes: array[int]
    dues_ms: array[int]
    sequences: array[int]
    statuses: bytes

    def __iter__(self) -> Iterator[Name]:
        places = map(
            SchedulePlace, self.ledger_ids, self.entry_ids, self.batch_indexes, strict=True
        )
        marks = map(ScheduleMark, self.dues_ms, self.sequences, strict=True)
        return map(Name, places, marks, map(Status, self.statuses), strict=True)

    def find(self, place: SchedulePlace) -> Name | None:
        count = len(self.statuses)
        at = bisect_left(range(count), place, key=self._place)
        if at == count or self._place(at) != place:
            return None
        mark = ScheduleMark(self.dues_ms[at], self.sequences[at])
        return Name(place, mark, Status(self.statuses[at]))

    def _place(self, at: int) -> SchedulePlace:
        return SchedulePlace(self.ledger_ids[at], self.entry_ids[at], self.batch_indexes[at])


def encode_names(names: list[Name]) -> bytes:
    columns = (
        column_bytes(array("q", [name.place.ledger_id for name in names])),
        column_bytes(array("q", [name.place.entry_id for name in names])),
        column_bytes(array("I", [name.place.batch_index for name in names])),
        column_bytes(array("q", [name.mark.due_ms for name in names])),
        column_bytes(array("q", [name.mark.sequence for name in names])),
        bytes([name.status for name in names]),
    )
    return _with_checksum(BlockKind.NAMES, len(names), zlib.compress(b"".join(columns), 1))


def decode_names(data: Buffer) -> NameBlock:
    """Decode a block of the message id index. Raises CorruptRecord."""
    count, rest = _verify_header(data, BlockKind.NAMES)
    try:
        unpacked = memoryview(zlib.decompressobj().decompress(rest, count * _NAME_BYTES + 1))
        if len(unpacked) != count * _NAME_BYTES:
            raise CorruptRecord(
                "invalid block in the index of delayed messages: its size does not match its"
                f" {count} entries"
            )
        ledger_ids = read_column(unpacked, 0, "q", count)
        entry_ids = read_column(unpacked, 8 * count, "q", count)
        indexes = read_column(unpacked, 16 * count, "I", count)
        dues_ms = read_column(unpacked, 20 * count, "q", count)
        sequences = read_column(unpacked, 28 * count, "q", count)
        statuses = bytes(unpacked[36 * count :])
        Status(max(statuses, default=0))
    except (InvalidFrame, ValueError, zlib.error) as error:
        raise CorruptRecord(
            f"cannot decode a block in the index of delayed messages: {error}"
        ) from error
    return NameBlock(ledger_ids, entry_ids, indexes, dues_ms, sequences, statuses)


def encode_keys(block: KeyBlock) -> bytes:
    return _with_checksum(BlockKind.KEYS, len(block), block.rows)


def decode_keys(data: Buffer) -> KeyBlock:
    """Decode a block of the index by schedule key. Raises CorruptRecord."""
    count, rest = _verify_header(data, BlockKind.KEYS)
    if len(rest) != count * ROW.size:
        raise CorruptRecord(
            f"invalid block of schedule keys: its size does not match its {count} entries"
        )
    return KeyBlock(bytes(rest))


def _decode_key_index(rest: memoryview) -> KeyIndex | None:
    """Decode the end of a footer. Return None unless it is exactly an index of keys."""
    if len(rest) < _KEYS.size:
        return None
    count, lowest, highest, blocks, words = _KEYS.unpack_from(rest)
    end = _KEYS.size + blocks * _DIGEST.size
    if not (blocks and words) or len(rest) != end + 8 * words:
        return None
    firsts = [first for (first,) in _DIGEST.iter_unpack(rest[_KEYS.size : end])]
    return KeyIndex(count, firsts, KeyFilter(read_column(rest, end, "q", words)), lowest, highest)


def encode_footer(footer: Footer) -> bytes:
    """Encode the footer, which is the last entry of a sorted run."""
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
    if (keys := footer.keys) is not None:
        sequences = keys.lowest_sequence, keys.highest_sequence
        sizes = _KEYS.pack(keys.count, *sequences, len(keys.firsts), len(keys.filter.words))
        columns += [sizes, *keys.firsts, column_bytes(keys.filter.words)]
    return _with_checksum(BlockKind.FOOTER, blocks[0], fixed, *columns)


def decode_footer(data: Buffer) -> Footer:
    """Decode a sorted run's footer. Raises CorruptRecord."""
    message_blocks, rest = _verify_header(data, BlockKind.FOOTER)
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
        raise CorruptRecord(
            f"cannot decode the footer of a ledger of delayed messages: {error}"
        ) from error
    keys = _decode_key_index(rest[at:])
    if at != len(rest) and keys is None:
        raise CorruptRecord("unexpected bytes after the footer of a ledger of delayed messages")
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
        keys,
    )
