"""The index by schedule key, which maps the hash of a key to the newest message with that key."""

import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from magnetar.entry import ScheduleMark, SchedulePlace

ROW: Final = struct.Struct("<16sqqqqqI")
FILTER_ITEMS_PER_WORD: Final = 2
MAX_FILTER_WORDS: Final = 1 << 18
"""A run with more than half a million keys gets a less exact filter instead of a larger one."""


class KeyEntry(NamedTuple):
    """A message with a schedule key. Of a key's entries, the highest sequence number counts."""

    digest: bytes
    version: int
    mark: ScheduleMark
    place: SchedulePlace


def newest(entries: Iterable[KeyEntry]) -> KeyEntry | None:
    return max(entries, key=lambda entry: entry.mark.sequence, default=None)


class KeyBlock:
    """A block of entries, sorted by digest. Only the rows that are asked for are decoded."""

    __slots__ = ("rows",)

    def __init__(self, rows: bytes) -> None:
        self.rows = rows

    @classmethod
    def of(cls, entries: Iterable[KeyEntry]) -> KeyBlock:
        return cls(b"".join(ROW.pack(*one[:2], *one.mark, *one.place) for one in entries))

    def __len__(self) -> int:
        return len(self.rows) // ROW.size

    def __iter__(self) -> Iterator[KeyEntry]:
        return map(self._entry, range(len(self)))

    def _entry(self, at: int) -> KeyEntry:
        digest, version, due_ms, sequence, *place = ROW.unpack_from(self.rows, at * ROW.size)
        return KeyEntry(digest, version, ScheduleMark(due_ms, sequence), SchedulePlace(*place))

    def find(self, digest: bytes) -> KeyEntry | None:
        starts = range(0, len(self.rows), ROW.size)
        at = bisect_left(starts, digest, key=lambda start: self.rows[start : start + len(digest)])
        return self._entry(at) if self.rows.startswith(digest, at * ROW.size) else None


@dataclass(frozen=True, slots=True)
class KeyFilter:
    """A Bloom filter in which a digest sets six bits of one word."""

    words: array[int]

    @classmethod
    def sized_for(cls, count: int) -> KeyFilter:
        return cls(array("q", [0]) * min(count // FILTER_ITEMS_PER_WORD + 1, MAX_FILTER_WORDS))

    def add(self, digest: bytes) -> None:
        number, bits = _spot(digest)
        self.words[number % len(self.words)] |= bits

    def may_hold(self, digest: bytes) -> bool:
        return any_may_hold((self,), digest)


def any_may_hold(filters: Iterable[KeyFilter], digest: bytes) -> bool:
    """Return whether any filter may have the digest. Each new key is checked against all runs."""
    number, bits = _spot(digest)
    return any(one.words[number % len(one.words)] & bits == bits for one in filters)


def _spot(digest: bytes) -> tuple[int, int]:
    a, b, c, d, e, f = digest[-6:]
    bits = 1 << a % 63 | 1 << b % 63 | 1 << c % 63 | 1 << d % 63 | 1 << e % 63 | 1 << f % 63
    return int.from_bytes(digest[-10:-6], "little"), bits


@dataclass(frozen=True, slots=True)
class KeyIndex:
    """What stays in memory of a run's keys: the first digest of each block, and a filter."""

    count: int
    firsts: list[bytes]
    filter: KeyFilter
    lowest_sequence: int
    highest_sequence: int

    def block_of(self, digest: bytes) -> int | None:
        """Return the number of the only block that may have this digest, or None."""
        number = bisect_right(self.firsts, digest) - 1
        return number if number >= 0 and self.filter.may_hold(digest) else None


class Sequences:
    """A set of sequence numbers, which takes a bit for each where they are close together."""

    def __init__(self) -> None:
        self._words: dict[int, int] = {}

    def add(self, sequence: int) -> None:
        word, bit = divmod(sequence, 1_024)
        self._words[word] = self._words.get(word, 0) | 1 << bit

    def __contains__(self, sequence: int) -> bool:
        word, bit = divmod(sequence, 1_024)
        return bool(self._words.get(word, 0) >> bit & 1)
