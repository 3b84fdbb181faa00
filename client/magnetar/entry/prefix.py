"""The prefix that the broker adds to a batch when it appends it. It has its own checksum.

u32 crc32c      over the rest of the prefix
u8  version 1, u8 flags, u16 bytes of the whole prefix
u64 owner epoch, i64 append time in ms, i64 ordinal of the first message
i64 ordinal of the first message at its origin        if flag 1 is set
u64 ledger, i64 entry, u8 length and cluster name     if flag 2 is set (the origin)
i64 due time in ms, i64 number in the schedule        if flag 4 is set (the schedule mark)
"""

import struct
from dataclasses import dataclass
from typing import NamedTuple

from crc32c import crc32c

from magnetar.entry.header import Buffer
from magnetar.entry.layout import VERSION_AT
from magnetar.errors import InvalidArgument, InvalidFrame

_FIXED = struct.Struct("<IBBHQqq")
_FIXED_BYTES = _FIXED.size
_pack_checked = struct.Struct("<BBHQqq").pack
_pack_checksum = struct.Struct("<I").pack
_WATERMARK = struct.Struct("<q")
_ORIGIN = struct.Struct("<QqB")
_MARK = struct.Struct("<qq")
_SIZE_AT = 6
_BATCH_FLAGS_AT = 6
_VERSION = 1
_HAS_WATERMARK = 1
_HAS_ORIGIN = 2
_HAS_MARK = 4
_KNOWN = 7


@dataclass(frozen=True, slots=True)
class Origin:
    """The entry in another cluster from which an entry was replicated."""

    cluster_id: str
    ledger_id: int
    entry_id: int


class ScheduleMark(NamedTuple):
    """The sort key of a delayed message: its due time, then its sequence number."""

    due_ms: int
    sequence: int


@dataclass(slots=True, unsafe_hash=True)  # not frozen, which would slow down every batch
class Prefix:
    """The broker's metadata for one entry.

    A message's ordinal is its consecutive number in the partition, like a Kafka offset. Ordinals
    have gaps only after a restore, and `append_time_ms` never decreases within a partition.
    """

    owner_epoch: int
    append_time_ms: int
    first_ordinal: int
    watermark: int = -1
    """For a replicated entry, the ordinal (message number) of its first message in the source
    cluster. It is -1 for other entries.
    """
    origin: Origin | None = None
    mark: ScheduleMark | None = None
    """The sort key (due time and sequence number) of the last delayed message in this entry.

    The broker writes due delayed messages to the log as new entries. Only these entries have the
    field set.
    """


def encode_prefix(prefix: Prefix) -> bytes:
    """Encode a prefix. Raises InvalidArgument if a field is out of range."""
    flags, rest = 0, b""
    if prefix.watermark != -1:
        flags |= _HAS_WATERMARK
        rest += _WATERMARK.pack(prefix.watermark)
    if prefix.origin is not None:
        flags |= _HAS_ORIGIN
        name = prefix.origin.cluster_id.encode()
        if len(name) > 255:
            raise InvalidArgument("the cluster id must not exceed 255 bytes")
        rest += _ORIGIN.pack(prefix.origin.ledger_id, prefix.origin.entry_id, len(name)) + name
    if prefix.mark is not None:
        flags |= _HAS_MARK
        rest += _MARK.pack(*prefix.mark)
    try:
        fixed = _FIXED.pack(
            0,
            _VERSION,
            flags,
            _FIXED.size + len(rest),
            prefix.owner_epoch,
            prefix.append_time_ms,
            prefix.first_ordinal,
        )
    except struct.error as error:
        raise InvalidArgument(f"a field of the entry prefix is out of range: {error}") from error
    body = fixed[4:] + rest
    return crc32c(body).to_bytes(4, "little") + body


def encode_plain_prefix(owner_epoch: int, append_time_ms: int, first_ordinal: int) -> bytes:
    """Encode a prefix without optional fields, faster than `encode_prefix`."""
    body = _pack_checked(_VERSION, 0, _FIXED_BYTES, owner_epoch, append_time_ms, first_ordinal)
    return _pack_checksum(crc32c(body)) + body


def parse_prefix(body: Buffer) -> tuple[Prefix, memoryview]:
    """Split a stored entry into its prefix and a view of its batch. Raises InvalidFrame."""
    view = memoryview(body)
    if len(view) < _FIXED.size:
        raise InvalidFrame(f"truncated entry prefix: expected {_FIXED.size} bytes, got {len(view)}")
    crc, version, flags, size, epoch, time_ms, ordinal = _FIXED.unpack_from(view)
    if version != _VERSION or flags > _KNOWN or not _FIXED.size <= size <= len(view):
        raise InvalidFrame(
            f"invalid entry prefix: unsupported version, flags or size (version {version}, flags"
            f" {flags}, {size} bytes)"
        )
    if crc32c(view[4:size]) != crc:
        raise InvalidFrame("corrupt entry prefix: the checksum does not match")
    if not flags and size == _FIXED.size:
        return Prefix(epoch, time_ms, ordinal), view[size:]
    return _parse_optional(view[:size], flags, Prefix(epoch, time_ms, ordinal)), view[size:]


def prefix_bytes(body: Buffer) -> int:
    """Return the size of the prefix of a stored entry that was parsed before."""
    return body[_SIZE_AT] | body[_SIZE_AT + 1] << 8


def batch_flags(body: Buffer) -> int:
    """Return the lower 16 flags of the batch in a stored entry, faster than `parse_header`.

    Nothing is validated, so the entry must have been parsed before.
    """
    at = (body[_SIZE_AT] | body[_SIZE_AT + 1] << 8) + _BATCH_FLAGS_AT
    return body[at] | body[at + 1] << 8


def batch_version(body: Buffer) -> int:
    """Return the version of the batch in a stored entry, as `batch_flags` returns its flags."""
    return body[(body[_SIZE_AT] | body[_SIZE_AT + 1] << 8) + VERSION_AT]


def _parse_optional(view: memoryview, flags: int, prefix: Prefix) -> Prefix:
    at, watermark, origin, mark = _FIXED.size, -1, None, None
    try:
        if flags & _HAS_WATERMARK:
            (watermark,) = _WATERMARK.unpack_from(view, at)
            at += _WATERMARK.size
        if flags & _HAS_ORIGIN:
            ledger_id, entry_id, length = _ORIGIN.unpack_from(view, at)
            at += _ORIGIN.size
            origin = Origin(str(view[at : at + length], "utf-8"), ledger_id, entry_id)
            at += length
        if flags & _HAS_MARK:
            mark = ScheduleMark(*_MARK.unpack_from(view, at))
            at += _MARK.size
    except (struct.error, UnicodeDecodeError) as error:
        raise InvalidFrame(f"invalid entry prefix: {error}") from error
    if at != len(view):
        raise InvalidFrame(
            "invalid entry prefix: the optional fields do not add up to the declared prefix size"
        )
    return Prefix(
        prefix.owner_epoch, prefix.append_time_ms, prefix.first_ordinal, watermark, origin, mark
    )
