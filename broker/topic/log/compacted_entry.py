"""What compaction has kept of a log entry, and the blocks in which a compacted run stores it.

A block is one entry of the run's ledger. All numbers are little-endian.

    u8 version (1), then for each log entry:
        i64 ledger id, entry id, first ordinal, append time, end of the previous entry in the run,
            time of the first compaction
        u32 number of messages in the original entry, u32 bytes of the body, u8 1 if it was cut
        two bitmaps of the original messages: those kept, and the tombstones among them
        if it was cut, a bitmap of the messages in the body
        the body: the original prefix, and a batch
"""

import struct
from typing import Final

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import full_mask
from magnetar.errors import CorruptRecord

BLOCK_VERSION: Final = b"\x01"
_HEAD: Final = struct.Struct("<qqqqqqIIB")


class CompactedEntry(StoredEntry):
    """A log entry with its original position, ordinals and `count`, but only some messages."""

    __slots__ = ("compacted_ms", "kept", "picked", "removed", "since", "tombstones")
    is_compacted = True

    def __init__(
        self,
        original: StoredEntry,
        body: bytes,
        picked: int,
        kept: int,
        tombstones: int,
        compacted_ms: int,
        since: int = 0,
    ) -> None:
        super().__init__(
            original.ledger_id,
            original.entry_id,
            original.first_ordinal,
            original.count,
            original.append_time_ms,
            body,
        )
        self.picked = picked
        self.kept = kept
        self.removed = full_mask(self.count) & ~kept
        self.tombstones = tombstones
        """The kept tombstones that a reader who starts at the beginning does not need."""
        self.compacted_ms = compacted_ms
        self.since = since
        """All messages from this ordinal up to this entry were removed."""

    def without(self, mask: int) -> CompactedEntry:
        """Return a copy in which the messages of this bitmap count as removed."""
        kept, tombstones = self.kept & ~mask, self.tombstones & ~mask
        return CompactedEntry(
            self, self.body, self.picked, kept, tombstones, self.compacted_ms, self.since
        )

    def encode(self) -> bytes:
        """Return this entry's part of a block."""
        head = _HEAD.pack(
            self.ledger_id,
            self.entry_id,
            self.first_ordinal,
            self.append_time_ms,
            self.since,
            self.compacted_ms,
            self.count,
            len(self.body),
            bool(self.picked),
        )
        masks = (self.kept, self.tombstones, self.picked)[: 3 if self.picked else 2]
        size = (self.count + 7) // 8
        return b"".join([head, *(mask.to_bytes(size, "little") for mask in masks), self.body])


def parse_block(block: bytes) -> list[CompactedEntry]:
    """Return the entries of a block, at least one. Raises CorruptRecord."""
    at, found = 1, []
    while block[:1] == BLOCK_VERSION and at + _HEAD.size <= len(block):
        ledger_id, entry_id, first, time_ms, since, compacted_ms, count, length, is_cut = (
            _HEAD.unpack_from(block, at)
        )
        size, at = (count + 7) // 8, at + _HEAD.size
        body_at = at + size * (3 if is_cut else 2)
        if not count or body_at + length > len(block):
            break
        kept, tombstones, *picked = (
            int.from_bytes(block[start : start + size], "little")
            for start in range(at, body_at, size)
        )
        at = body_at + length
        entry = StoredEntry(ledger_id, entry_id, first, count, time_ms, block[body_at:at])
        found.append(
            CompactedEntry(entry, entry.body, sum(picked), kept, tombstones, compacted_ms, since)
        )
        if at == len(block):
            return found
    raise CorruptRecord("a block of compacted messages is malformed, or has an unknown version")
