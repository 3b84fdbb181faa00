"""The format of an object that holds consecutive entries of one ledger. Integers are big-endian.

    object   blocks | index | trailer
    block    u32 length of each entry | the entries
    index    u64 ledger | i64 first entry | u32 blocks | u16 bytes of the topic's name
             | summary of the last entry | the name
             | per block: u32 entries | u32 bytes | u32 crc | summary of its first entry
    summary  i64 first ordinal | u32 messages | i64 append time in ms
    trailer  u32 bytes of the index | u32 crc of the index | u8 version | "MGLO"

The checksums of the blocks are in the index, so a block from another place fails its check.
"""

import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from crc32c import crc32c

from magnetar.ids import EntryId, LedgerId
from metadata.offloads import EntrySummary
from serverlib.runtime.object_store import ObjectStoreError

VERSION: Final = 1
MAGIC: Final = b"MGLO"
_HEAD: Final = struct.Struct(">QqIHqIq")
_BLOCK: Final = struct.Struct(">IIIqIq")
_TRAILER: Final = struct.Struct(">IIB4s")
_LENGTH_BYTES: Final = 4

Summarize = Callable[[bytes], EntrySummary]
"""Returns the summary of an entry."""


class ObjectDamaged(ObjectStoreError):
    """The store returned bytes that were not written. Another read may return the right ones."""


def no_summary(_body: bytes) -> EntrySummary:
    """The `Summarize` of a ledger that is not searched."""
    return EntrySummary()


@dataclass(frozen=True, slots=True)
class BlockInfo:
    """The place and the checksum of a block."""

    first_entry: EntryId
    entries: int
    offset: int
    size_bytes: int
    checksum: int
    first: EntrySummary


@dataclass(frozen=True, slots=True)
class ObjectIndex:
    """What an object holds. It has at least one block, and a block at least one entry."""

    ledger_id: LedgerId
    topic: str
    blocks: tuple[BlockInfo, ...]
    last: EntrySummary

    @property
    def first_entry(self) -> EntryId:
        return self.blocks[0].first_entry

    @property
    def end_entry(self) -> EntryId:
        """The id after the last entry."""
        return EntryId(self.blocks[-1].first_entry + self.blocks[-1].entries)

    @property
    def entry_bytes(self) -> int:
        """The total size of the entries."""
        return self._blocks_bytes - (self.end_entry - self.first_entry) * _LENGTH_BYTES

    @property
    def object_bytes(self) -> int:
        """The size of the whole object."""
        index_bytes = _HEAD.size + len(self.topic.encode()) + len(self.blocks) * _BLOCK.size
        return self._blocks_bytes + index_bytes + _TRAILER.size

    @property
    def _blocks_bytes(self) -> int:
        return self.blocks[-1].offset + self.blocks[-1].size_bytes

    def matches(self, ledger_id: LedgerId, entries: range) -> bool:
        """Return whether the object has exactly these entries of this ledger."""
        return (self.ledger_id, range(self.first_entry, self.end_entry)) == (ledger_id, entries)

    def block_of(self, entry_id: EntryId) -> int:
        """Return the number of the block that has this entry."""
        return bisect_right(self.blocks, entry_id, key=lambda block: block.first_entry) - 1


class Block:
    """The entries of a block. Creating it raises ObjectDamaged if the bytes are wrong."""

    __slots__ = ("_data", "_offsets", "info")

    def __init__(self, info: BlockInfo, data: bytes) -> None:
        if len(data) != info.size_bytes or crc32c(data) != info.checksum:
            raise ObjectDamaged(f"the block at byte {info.offset:,} fails its checksum")
        self.info = info
        self._data = data
        lengths = struct.unpack_from(f">{info.entries}I", data)
        if info.entries * _LENGTH_BYTES + sum(lengths) != len(data):
            raise ObjectDamaged(f"the block at byte {info.offset:,} is malformed")
        self._offsets = array("I", accumulate(lengths, initial=info.entries * _LENGTH_BYTES))

    def read(self, first: EntryId, max_entries: int, max_bytes: int) -> list[bytes]:
        """Return the entries from `first` on that fit the limits, but at least one."""
        offsets, start = self._offsets, first - self.info.first_entry
        fitting = bisect_right(offsets, offsets[start] + max_bytes, start) - 1
        end = max(min(fitting, start + max_entries), start + 1)
        return [self._data[offsets[at] : offsets[at + 1]] for at in range(start, end)]

    def entries(self) -> list[bytes]:
        """Return all entries."""
        return self.read(self.info.first_entry, self.info.entries, self.info.size_bytes)


class ObjectBuilder:
    """Encodes an object part by part."""

    def __init__(
        self,
        ledger_id: LedgerId,
        topic: str,
        first_entry: EntryId,
        block_bytes: int,
        summarize: Summarize = no_summary,
    ) -> None:
        self._ledger_id = ledger_id
        self._topic = topic
        self._block_bytes = block_bytes
        self._summarize = summarize
        self._blocks: list[BlockInfo] = []
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._next_entry = first_entry
        self._offset = 0
        self._last = EntrySummary()

    @property
    def index(self) -> ObjectIndex:
        """The index of the object. It is complete after `finish`."""
        return ObjectIndex(self._ledger_id, self._topic, tuple(self._blocks), self._last)

    def add(self, bodies: Sequence[bytes]) -> list[bytes]:
        """Add the next entries, and return the blocks that they complete."""
        parts = []
        for body in bodies:
            self._pending.append(body)
            self._pending_bytes += len(body) + _LENGTH_BYTES
            if self._pending_bytes >= self._block_bytes:
                parts.append(self._end_block())
        return parts

    def finish(self) -> bytes:
        """Return the rest of the object."""
        last_block = self._end_block() if self._pending else b""
        name, first_entry = self._topic.encode(), self._blocks[0].first_entry
        index = b"".join(
            [
                _HEAD.pack(self._ledger_id, first_entry, len(self._blocks), len(name), *self._last),
                name,
                *(_BLOCK.pack(b.entries, b.size_bytes, b.checksum, *b.first) for b in self._blocks),
            ]
        )
        return last_block + index + _TRAILER.pack(len(index), crc32c(index), VERSION, MAGIC)

    def _end_block(self) -> bytes:
        bodies, self._pending, self._pending_bytes = self._pending, [], 0
        data = b"".join([struct.pack(f">{len(bodies)}I", *map(len, bodies)), *bodies])
        first, self._last = self._summarize(bodies[0]), self._summarize(bodies[-1])
        self._blocks.append(
            BlockInfo(self._next_entry, len(bodies), self._offset, len(data), crc32c(data), first)
        )
        self._next_entry = EntryId(self._next_entry + len(bodies))
        self._offset += len(data)
        return data


def tail_bytes(tail: bytes) -> int:
    """Return the size of the index and the trailer, given any end of an object."""
    if len(tail) < _TRAILER.size or not tail.endswith(MAGIC):
        raise ObjectDamaged("it does not end like an object of a ledger")
    return int(_TRAILER.unpack(tail[-_TRAILER.size :])[0]) + _TRAILER.size


def decode_index(tail: bytes) -> ObjectIndex:
    """Decode an end of an object that has at least `tail_bytes`.

    Raises ObjectDamaged, also for a newer format.
    """
    data = tail[-tail_bytes(tail) : -_TRAILER.size]
    size_bytes, checksum, version, _ = _TRAILER.unpack(tail[-_TRAILER.size :])
    if len(data) != size_bytes or size_bytes < _HEAD.size or crc32c(data) != checksum:
        raise ObjectDamaged("its index fails its checksum")
    if version != VERSION:
        raise ObjectDamaged(f"it has format {version}, but this release reads only {VERSION}")
    ledger_id, entry_id, count, name_bytes, *last = _HEAD.unpack_from(data)
    blocks_at = _HEAD.size + name_bytes
    if not count or len(data) != blocks_at + count * _BLOCK.size:
        raise ObjectDamaged("its index is malformed")
    blocks, offset = [], 0
    for entries, size_bytes, checksum, *first in _BLOCK.iter_unpack(data[blocks_at:]):
        if not 0 < entries * _LENGTH_BYTES <= size_bytes:
            raise ObjectDamaged("its index is malformed")
        blocks.append(
            BlockInfo(entry_id, entries, offset, size_bytes, checksum, EntrySummary(*first))
        )
        entry_id, offset = entry_id + entries, offset + size_bytes
    topic = data[_HEAD.size : blocks_at].decode(errors="replace")
    return ObjectIndex(ledger_id, topic, tuple(blocks), EntrySummary(*last))
