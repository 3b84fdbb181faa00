"""An entry of a state ledger that holds a whole snapshot, and replaces all earlier ones (M20).

    u8 2 | u8 0 | u64 earlier bytes | u32 count | count x u32 length | the records

Integers are big-endian. Every other entry is one record, and begins with version 1.
"""

import struct
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from magnetar.errors import CorruptRecord

PREFIX: Final = b"\x02\x00"
MAX_SNAPSHOT_BYTES: Final = 1 << 20
"""The max size of the records in one entry. A larger snapshot needs a new ledger."""
BYTES_PER_RECORD: Final = 128
"""Replaying this many bytes takes about as long as replaying one more small record."""
NEW_LEDGER_FACTOR: Final = 4
"""A snapshot that needs a new ledger waits for this many times `state_snapshot_records`."""

_HEADER: Final = struct.Struct(">2sQI")


class Snapshot(NamedTuple):
    records: Sequence[bytes]
    earlier_bytes: int
    """The size of what it replaces, which stays in the state ledgers until they are compacted."""


def replay_cost(records: Sequence[bytes]) -> int:
    """Return the work of replaying the records, in bytes."""
    return sum(map(len, records)) + BYTES_PER_RECORD * len(records)


def encode_snapshot(snapshot: Snapshot) -> bytes:
    records = snapshot.records
    header = _HEADER.pack(PREFIX, snapshot.earlier_bytes, len(records))
    return b"".join((header, struct.pack(f">{len(records)}I", *map(len, records)), *records))


def decode_snapshot(entry: bytes) -> Snapshot:
    """Decode an entry that begins with `PREFIX`. Raises CorruptRecord."""
    try:
        _, earlier_bytes, count = _HEADER.unpack_from(entry)
        lengths = struct.unpack_from(f">{count}I", entry, _HEADER.size)
    except struct.error as error:
        raise CorruptRecord(f"truncated state snapshot of {len(entry)} bytes") from error
    offsets = [*accumulate(lengths, initial=_HEADER.size + 4 * count)]
    if offsets[-1] != len(entry):
        raise CorruptRecord(
            f"invalid state snapshot: expected {offsets[-1]} bytes, got {len(entry)}"
        )
    return Snapshot([entry[start:end] for start, end in pairwise(offsets)], earlier_bytes)
