"""Compares a partition with its copy, and translates offsets.

The copy is neither compacted nor trimmed, so it must have all of Kafka's records in their order.
Each is matched with the earliest equal one. Among equal records, a translated offset can therefore
be too low, but not too high.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Final, NamedTuple

CHECKPOINT_RECORDS: Final = 10_000
OVERHEAD_BYTES: Final = 256
"""What storage may add to a record that is alone in its batch."""


class Record(NamedTuple):
    """A committed record."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]

    @property
    def size_bytes(self) -> int:
        """The size before compression."""
        headers = sum(len(name) + len(value or b"") for name, value in self.headers)
        return len(self.key or b"") + len(self.value or b"") + headers

    def matches(self, copy: Record) -> bool:
        """Compare the contents. MirrorMaker adds a timestamp to a record that has none."""
        return self[2:] == copy[2:] and self.timestamp_ms in (copy.timestamp_ms, -1)


class Log(NamedTuple):
    """One side of a partition. `read` yields the records from one offset up to another."""

    start: int
    end: int
    read: Callable[[int, int], Iterator[Record]]

    def since(self, offset: int) -> Iterator[Record]:
        """Yield the records from an offset on."""
        return self.read(max(offset, self.start), self.end)


class Checkpoint(NamedTuple):
    """The two offsets of a matched record, and the totals before it."""

    source: int = 0
    target: int = 0
    records: int = 0
    size_bytes: int = 0
    surplus: int = 0
    """The records of the copy that no deletion in Kafka explains."""
    deleted_equals: int = 0
    """How many records that equal this one Kafka may have deleted just before it."""


@dataclass
class Compared:
    """How far a partition has been compared."""

    checkpoints: list[Checkpoint] = field(default_factory=lambda: [Checkpoint()])
    stale_keys: set[str] = field(default_factory=set)
    """The digests of the keys whose latest value in the copy is not in Kafka."""

    def advance(self, checkpoint: Checkpoint) -> None:
        """Keep the latest checkpoint, and one for every `CHECKPOINT_RECORDS` records."""
        kept = self.checkpoints
        if len(kept) > 1 and kept[-1].records - kept[-2].records < CHECKPOINT_RECORDS:
            kept.pop()
        kept.append(checkpoint)


class Result(NamedTuple):
    """The totals of a partition, and the first record that its copy lacks."""

    records: int
    size_bytes: int
    surplus: int
    missing: Record | None = None
    unmatched: int = 0
    """How many other records the copy has where the missing one belongs."""
    stale_keys: int = 0


def _digest(key: bytes | None) -> str:
    return blake2b(key or b"", digest_size=12).hexdigest()


def compare(
    source: Log, target: Log, compared: Compared, *, compacts: bool, is_whole: bool
) -> Result:
    """Continue at the last checkpoint. With `is_whole`, the copy must end where `source` does."""
    position, target_offset, records, size_bytes, surplus, spare = compared.checkpoints[-1]
    originals = source.since(position)
    copies = target.since(target_offset)
    previous = None
    while (record := next(originals, None)) or is_whole:
        offset = record.offset if record else source.end
        expired = max(source.start - position, 0)
        deleted = offset - position if compacts else expired
        found = None
        unmatched = 0
        for copy in copies:
            if record and record.matches(copy):
                found = copy
                break
            size_bytes += (copy.size_bytes + OVERHEAD_BYTES) * (not expired)
            if spare and previous and previous.matches(copy):
                spare -= 1
                continue
            unmatched += 1
            if compacts and copy.value is not None and not expired:
                compared.stale_keys.add(_digest(copy.key))
            elif compared.stale_keys:
                compared.stale_keys.discard(_digest(copy.key))
        if record and not found:
            return Result(records, size_bytes, surplus, record, max(unmatched - deleted, 0))
        surplus += max(unmatched - deleted, 0)
        if not (record and found):
            break
        if spare and previous and not previous.matches(record):
            spare = 0
        spare += max(deleted - unmatched, 0)
        if compared.stale_keys:
            compared.stale_keys.discard(_digest(record.key))
        compared.advance(Checkpoint(offset, found.offset, records, size_bytes, surplus, spare))
        records += 1
        size_bytes += record.size_bytes + OVERHEAD_BYTES
        position = offset + 1
        previous = record
    return Result(records, size_bytes, surplus, stale_keys=len(compared.stale_keys))


def translate(source: Log, target: Log, compared: Compared, offset: int) -> int:
    """Return the offset in a complete copy before which all records are below Kafka's `offset`."""
    if offset >= source.end:
        return target.end
    index = bisect_right(compared.checkpoints, offset, key=lambda checkpoint: checkpoint.source)
    checkpoint = compared.checkpoints[index - 1]
    consumed = max(checkpoint.target, target.start)
    copies = target.since(consumed)
    for record in source.since(checkpoint.source):
        if (copy := next(filter(record.matches, copies), None)) is None:
            return consumed
        if record.offset >= offset:
            # The copy may still have unread records that Kafka has deleted.
            return max(consumed, copy.offset - (record.offset - offset))
        consumed = copy.offset + 1
    return max(consumed, target.end - (source.end - offset))
