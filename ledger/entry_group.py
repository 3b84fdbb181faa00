"""The body of a group: consecutive entries of one ledger that are sent and stored together (R22).

    u16 count | count x u32 length | the entries            all integers big-endian

A group has at least two entries. Reads never return a group, only its entries.
"""

import struct
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from magnetar.errors import InvalidFrame
from magnetar.runtime.network import Buffer

MAX_GROUP_ENTRIES: Final = 1_024
MAX_GROUP_BYTES: Final = 128 << 10
"""The max size of a group's entries. Reading one of them costs reading all."""


def table_bytes(count: int) -> int:
    """Return the size of what precedes the entries in a body with this many."""
    return 0 if count == 1 else 2 + 4 * count


def encode_group(entries: Sequence[Buffer]) -> bytes:
    count = len(entries)
    return b"".join((struct.pack(f">H{count}I", count, *map(len, entries)), *entries))


def group_count(body: Buffer) -> int:
    """Return the number of entries in a group. Raises InvalidFrame if it is malformed."""
    count = int.from_bytes(body[:2], "big")
    if not 2 <= count <= MAX_GROUP_ENTRIES or len(body) < (start := table_bytes(count)):
        raise InvalidFrame(f"invalid group: {len(body)} bytes cannot hold {count} entries")
    if (size := start + sum(struct.unpack_from(f">{count}I", body, 2))) != len(body):
        raise InvalidFrame(f"invalid group: expected {size} bytes, got {len(body)}")
    return count


def entry_offsets(body: Buffer, count: int) -> list[int]:
    """Return where each entry of a valid group begins, and where the last one ends."""
    return [*accumulate(struct.unpack_from(f">{count}I", body, 2), initial=table_bytes(count))]
