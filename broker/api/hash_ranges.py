"""The ranges of key hashes that a consumer or reader chooses for itself, with Pulsar's hash."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import islice, pairwise
from typing import Final

import mmh3

from magnetar.entry import EntryView
from magnetar.errors import InvalidArgument

HASHES: Final = 1 << 16
SHOWN_RANGES: Final = 3

Range = tuple[int, int]
"""The first and the last hash of a range."""


class InvalidHashRanges(InvalidArgument):
    """A consumer's ranges are malformed, or overlap those of another consumer."""


def hashed_key(view: EntryView, index: int) -> bytes:
    """Return the bytes that decide a message's range. Raises InvalidFrame."""
    key = view.ordering_key_bytes(index)
    if key is None:
        key = view.partition_key_bytes(index)
    if key is None:
        origin = view.origin(index)
        key = f"{origin.producer_name}-{origin.sequence_id}".encode()
    return key


def hash_of(key: bytes) -> int:
    """Return a key's hash. Pulsar reserves 0, and uses 1 in its place."""
    return mmh3.hash(key, signed=False) % HASHES or 1


def ranges_text(ranges: Sequence[Range]) -> str:
    shown = ", ".join(f"[{first}, {last}]" for first, last in ranges[:SHOWN_RANGES])
    omitted = len(ranges) - SHOWN_RANGES
    return f"{shown} and {omitted:,} more" if omitted > 0 else shown


class HashRanges:
    """Sorted, disjoint ranges. For a reader, they take the place of a `MessageFilter`."""

    steps: Final = 5
    wildcards: Final = 0

    def __init__(self, ranges: Iterable[Range]) -> None:
        """Raise InvalidHashRanges if there is no range, one is malformed, or two overlap."""
        self.ranges = sorted(islice(ranges, HASHES + 1))  # so many cannot all be valid
        if not self.ranges:
            raise InvalidHashRanges("the sticky policy has no hash range; name at least one")
        for first, last in self.ranges:
            if not 0 <= first <= last < HASHES:
                raise InvalidHashRanges(
                    f"invalid hash range [{first}, {last}]; use 0 <= start <= end <= {HASHES - 1}"
                )
        for earlier, later in pairwise(self.ranges):
            if later[0] <= earlier[1]:
                raise InvalidHashRanges(
                    f"the hash ranges {ranges_text([earlier, later])} overlap; join them"
                )

    def wants(self, view: EntryView, index: int) -> bool:
        """Return whether a message is in one of the ranges. Raises InvalidFrame."""
        key_hash = hash_of(hashed_key(view, index))
        place = bisect_right(self.ranges, (key_hash, HASHES))
        return place > 0 and key_hash <= self.ranges[place - 1][1]
