"""The format of log files and compacted runs.

Integers are big-endian, and CRCs are CRC32C.

    file    file header | commit | commit | ... | zeros, only until the file is finished (R25)
    commit  commit header | record | record | ...

    file header, 32 bytes
    +---------+-------------+-------------+-----------+---------+
    | 8 magic | u32 version | u64 file id | u64 nonce | u32 crc |
    +---------+-------------+-------------+-----------+---------+
    commit header, 56 bytes; it is written by one append together with its records
    +---------+-----------+--------------+------------+-----------------+-----------+
    | 4 magic | u64 nonce | u64 sequence | u64 offset | u32 body length | u32 count |
    +---------+-----------+----+---------+------------+---+---------+---+-----------+
    | durable mark: u64 file id, u64 offset               | u32 crc |
    +-----------------------------------------------------+---------+
    record header, 40 bytes, and the body
    +---------+----------+--------+------------+------------+-----------+---------+
    | u8 kind | u8 flags | u16 n  | u32 length | u64 ledger | i64 entry | i64 LAC |
    +---------+----------+--------+------------+------------+-----------+---------+
    | u32 digest | u32 crc of the 36 bytes before |  body, `length` bytes
    +------------+--------------------------------+

If the body is a group (`ledger.entry_group`), n is the number of its entries less one, else 0.

The broker computes the digest over the entry's ids and body (`ledger.wire.entry_digest`), so an
entry is protected from the writer's memory to the reader's. The record header has its own CRC, so a
record whose body is damaged can still be identified. Each file has a random nonce, so that a scan
of a damaged region cannot mistake part of a body for a commit header. The durable mark is the
position up to which the log was synced when the commit was written.
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple, NewType

from crc32c import crc32c

from ledger.record_header import ADD_RECORD, CHECKED_FIELDS
from ledger.record_header import RECORD_HEADER_BYTES as RECORD_HEADER_BYTES
from ledger.wire import entry_digest
from magnetar.errors import InvalidFrame
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.network import Buffer

FileId = NewType("FileId", int)
"""The id of a log file: twice its number, plus one if compaction wrote it. Ids are never reused."""

FORMAT_VERSION: Final = 1

_FILE_HEADER = struct.Struct(">8sIQQ")
_COMMIT_HEADER = struct.Struct(">4sQQQIIQQ")
_CRC = struct.Struct(">I")
_FILE_MAGIC: Final = b"MAGNETAR"
COMMIT_MAGIC: Final = b"\xc7MT\x01"

FILE_HEADER_BYTES: Final = _FILE_HEADER.size + _CRC.size
COMMIT_HEADER_BYTES: Final = _COMMIT_HEADER.size + _CRC.size


class RecordKind(IntEnum):
    """The type of a log record."""

    ADD = ADD_RECORD
    """An entry, or a group of entries."""
    LEDGER_STATE = 2
    """The whole state of a ledger (`bookie.ledger_state.LedgerState`)."""
    NODE_STATE = 3
    """The whole state of the bookie (`bookie.ledger_state.NodeState`)."""
    FILES = 4
    """The list of the log's files.

    At startup, unlisted files are deleted. If a listed file is missing, the bookie has lost data.
    """
    AUDIT = 5
    """A note for the operator that explains a change of state."""


class LogPosition(NamedTuple):
    """A position in the log. Positions compare in log order."""

    file_id: FileId
    offset: int


LOG_START: Final = LogPosition(FileId(0), 0)


class Location(NamedTuple):
    """The location of a record in the log. `length` is the length of its body."""

    file_id: FileId
    offset: int
    length: int


class RecordHeader(NamedTuple):
    """The header of a record."""

    kind: int
    flags: int
    more_entries: int
    length: int
    ledger_id: LedgerId
    entry_id: EntryId
    last_add_confirmed: EntryId
    digest: int

    @property
    def entry_ids(self) -> range:
        """The ids of the entries in an ADD record."""
        return range(self.entry_id, self.entry_id + self.more_entries + 1)

    def body_is_intact(self, body: Buffer) -> bool:
        """Return whether `body` matches the length and digest in this header."""
        return len(body) == self.length and self.digest == entry_digest(
            self.ledger_id, self.entry_id, self.last_add_confirmed, body, self.more_entries + 1
        )


@dataclass(frozen=True, slots=True)
class FileHeader:
    """The header at the start of a file."""

    file_id: FileId
    nonce: int


class CommitHeader(NamedTuple):
    """The header of a commit, which is a group of records that are written and synced together."""

    nonce: int
    sequence: int
    offset: int
    body_length: int
    record_count: int
    mark: LogPosition

    @property
    def end(self) -> int:
        """The offset of the first byte after the commit."""
        return self.offset + COMMIT_HEADER_BYTES + self.body_length


def encode_file_header(header: FileHeader) -> bytes:
    return _with_crc(_FILE_HEADER.pack(_FILE_MAGIC, FORMAT_VERSION, header.file_id, header.nonce))


def parse_file_header(data: Buffer) -> FileHeader:
    """Parse a file header. Raises InvalidFrame if it is damaged or has an unsupported version."""
    magic, version, file_id, nonce = _FILE_HEADER.unpack(_check_crc(data, FILE_HEADER_BYTES))
    if magic != _FILE_MAGIC:
        raise InvalidFrame("invalid log file header: wrong magic number")
    if version != FORMAT_VERSION:
        raise InvalidFrame(f"unsupported log format version {version}")
    return FileHeader(FileId(file_id), nonce)


def encode_commit_header(header: CommitHeader) -> bytes:
    nonce, sequence, offset, body_length, record_count, mark = header
    head = _COMMIT_HEADER.pack(
        COMMIT_MAGIC, nonce, sequence, offset, body_length, record_count, *mark
    )
    return _with_crc(head)


def parse_commit_header(data: Buffer) -> CommitHeader:
    """Parse a commit header. Raises InvalidFrame."""
    magic, nonce, sequence, offset, length, count, mark_file, mark_offset = _COMMIT_HEADER.unpack(
        _check_crc(data, COMMIT_HEADER_BYTES)
    )
    if magic != COMMIT_MAGIC:
        raise InvalidFrame("invalid commit header: wrong magic number")
    mark = LogPosition(FileId(mark_file), mark_offset)
    return CommitHeader(nonce, sequence, offset, length, count, mark)


def parse_record_header(data: Buffer) -> RecordHeader:
    """Parse a record header. Raises InvalidFrame."""
    return RecordHeader._make(CHECKED_FIELDS.unpack(_check_crc(data, RECORD_HEADER_BYTES)))


def encode_files(file_ids: tuple[FileId, ...]) -> bytes:
    """Encode the body of a FILES record."""
    return struct.pack(f">I{len(file_ids)}Q", len(file_ids), *file_ids)


def parse_files(body: Buffer) -> tuple[FileId, ...]:
    """Parse the body of a FILES record. Raises InvalidFrame."""
    if len(body) < 4 or len(body) != 4 + 8 * int.from_bytes(body[:4], "big"):
        raise InvalidFrame(
            f"invalid file list: its length of {len(body)} bytes does not match its count"
        )
    return struct.unpack_from(f">{(len(body) - 4) // 8}Q", body, 4)


def _with_crc(head: bytes) -> bytes:
    return head + _CRC.pack(crc32c(head))


def _check_crc(data: Buffer, length: int) -> Buffer:
    if len(data) < length:
        raise InvalidFrame(f"invalid header: expected {length} bytes, got {len(data)}")
    head = data[: length - _CRC.size]
    if crc32c(head) != _CRC.unpack_from(data, length - _CRC.size)[0]:
        raise InvalidFrame("invalid header: checksum mismatch")
    return head
