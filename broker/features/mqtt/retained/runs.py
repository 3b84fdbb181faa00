"""The format of a run: a ledger with retained messages, sorted by their keys.

    values ... page   values ... page   index ...

A *page* lists some keys, and where their messages are in the *values* before it. So a search reads
no payloads. The *index* has each page's first key, and a hash and the message's size for each key.
It is the only part that stays in memory. A message without bytes hides those of older runs.

Each entry begins with `MAGIC`, which includes the version, and a letter for its kind.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final, NamedTuple

from broker.topic.state.record_fields import FieldReader, Writer
from magnetar.errors import CorruptRecord
from metadata.retained import RetainedRun

MAGIC: Final = b"\xffMR\x01"
VALUES, PAGE, INDEX = MAGIC + b"V", MAGIC + b"P", MAGIC + b"I"
PAGE_KEYS: Final = 512
BLOCK_BYTES: Final = 32 << 10
"""The size from which an entry of values is full, and so are the keys of a page."""
BLOCKS_PER_PAGE: Final = 16
HASH_BYTES: Final = 8
KEY_OVERHEAD_BYTES: Final = 60
_NUMBER: Final = struct.Struct("<I")
_SLOT: Final = struct.Struct("<qqIII")


class Row(NamedTuple):
    """A topic's retained message. An empty `message` means that it was removed."""

    key: str
    ordinal: int
    expires_ms: int
    message: bytes


class Slot(NamedTuple):
    """What a page says about one key. `entry` and `offset` locate its message."""

    ordinal: int
    expires_ms: int
    entry: int
    offset: int
    size_bytes: int


def hash_of(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=HASH_BYTES).digest()


def _check(data: bytes, kind: bytes) -> None:
    if not data.startswith(kind):
        raise CorruptRecord(
            f"an entry of retained MQTT messages begins with {data[: len(kind)]!r} instead of"
            f" {kind!r}; upgrade this broker"
        )


class RunPage:
    """A decoded page. Raises CorruptRecord for another kind of entry."""

    __slots__ = ("_slots", "keys", "memory_bytes")

    def __init__(self, data: bytes) -> None:
        _check(data, PAGE)
        (count,), start = _NUMBER.unpack_from(data, len(PAGE)), len(PAGE) + _NUMBER.size
        end = start + count * _SLOT.size
        self._slots = data[start:end]
        self.keys = data[end:].decode().split("\n")
        self.memory_bytes = len(data) + KEY_OVERHEAD_BYTES * count

    def slot(self, key: str) -> Slot | None:
        at = bisect_left(self.keys, key)
        if at == len(self.keys) or self.keys[at] != key:
            return None
        return Slot(*_SLOT.unpack_from(self._slots, at * _SLOT.size))

    def slots(self) -> Iterator[tuple[str, Slot]]:
        return zip(self.keys, map(Slot._make, _SLOT.iter_unpack(self._slots)), strict=True)

    def rows(self, first_entry: int, values: Sequence[bytes]) -> list[Row]:
        """Return all rows, given the page's entries of values and the id of the first."""
        return [
            Row(key, ordinal, expires_ms, values[entry - first_entry][at : at + size])
            for key, (ordinal, expires_ms, entry, at, size) in zip(
                self.keys, _SLOT.iter_unpack(self._slots), strict=True
            )
        ]


@dataclass(slots=True)
class PageSummary:
    """What the index says about one page."""

    first_key: str
    last_key: str
    entry: int
    expires_ms: int
    """When the next of its messages expires, or 0."""
    hashes: bytes
    sizes: bytes


def summaries_in(data: bytes) -> Iterator[PageSummary]:
    """Decode an entry of the index."""
    _check(data, INDEX)
    fields = FieldReader(data)
    fields.at = len(INDEX)
    while fields.at < len(data):
        keys = fields.text(), fields.text()
        yield PageSummary(*keys, fields.number(), fields.number(), fields.blob(), fields.blob())


class Run:
    """A finished run and its index."""

    def __init__(self, stored: RetainedRun, pages: list[PageSummary]) -> None:
        self.stored = stored
        self.pages = pages
        self._last_keys = [one.last_key for one in pages]

    def page_from(self, key: str) -> PageSummary | None:
        """Return the first page that has this key or higher ones."""
        at = bisect_left(self._last_keys, key)
        return self.pages[at] if at < len(self.pages) else None

    def find(self, key: str, key_hash: bytes) -> tuple[PageSummary, int] | None:
        """Return the page that has a key, and the size of its message."""
        page = self.page_from(key)
        if page is None or key < page.first_key or (at := page.hashes.find(key_hash)) < 0:
            return None
        return page, _NUMBER.unpack_from(page.sizes, at // HASH_BYTES * _NUMBER.size)[0]


class RunBuilder:
    """Turns rows in ascending order into the entries of a run."""

    def __init__(self, block_bytes: int = BLOCK_BYTES) -> None:
        self._block_bytes = block_bytes
        self.pages: list[PageSummary] = []
        self.keys = self.entries = 0
        """How many keys and entries it has, without the entries of the index."""
        self._rows: list[Row] = []
        self._key_bytes = self._value_bytes = 0

    def add(self, row: Row) -> list[bytes]:
        """Add a row, and return the entries that are complete now."""
        self._rows.append(row)
        self._key_bytes += len(row.key)
        self._value_bytes += len(row.message)
        if (
            len(self._rows) < PAGE_KEYS
            and self._key_bytes < self._block_bytes
            and self._value_bytes < BLOCKS_PER_PAGE * self._block_bytes
        ):
            return []
        return self._end_page()

    def _end_page(self) -> list[bytes]:
        rows, self._rows, self._key_bytes, self._value_bytes = self._rows, [], 0, 0
        blocks, slots = [bytearray(VALUES)], []
        for _, ordinal, expires_ms, message in rows:
            if len(blocks[-1]) >= self._block_bytes:
                blocks.append(bytearray(VALUES))
            entry = self.entries + len(blocks) - 1
            slots.append(_SLOT.pack(ordinal, expires_ms, entry, len(blocks[-1]), len(message)))
            blocks[-1] += message
        keys = [one.key for one in rows]
        self.keys += len(keys)
        self.entries += len(blocks) + 1
        self.pages.append(
            PageSummary(
                keys[0],
                keys[-1],
                self.entries - 1,
                min((one.expires_ms for one in rows if one.expires_ms), default=0),
                b"".join(map(hash_of, keys)),
                b"".join([_NUMBER.pack(len(one.message)) for one in rows]),
            )
        )
        page = b"".join([PAGE, _NUMBER.pack(len(keys)), *slots, "\n".join(keys).encode()])
        return [*map(bytes, blocks), page]

    def finish(self) -> Iterator[bytes]:
        """Yield the remaining entries, which include the index."""
        if self._rows:
            yield from self._end_page()
        out = Writer(0)
        out.out[:] = INDEX
        for one in self.pages:
            out.values(
                one.first_key, one.last_key, one.entry, one.expires_ms, one.hashes, one.sizes
            )
            if len(out.out) >= BLOCKS_PER_PAGE * self._block_bytes or one is self.pages[-1]:
                yield bytes(out.out)
                out.out[:] = INDEX


def take_lowest(pages: Sequence[list[Row]]) -> list[Row]:
    """Remove the rows up to the lowest of the pages' last keys, and return them sorted by key.

    If several pages have a key, the row of the last of them is returned.
    """
    last_key, merged = min(one[-1].key for one in pages), dict[str, Row]()
    for rows in pages:
        end = bisect_right(rows, last_key, key=lambda one: one.key)
        merged.update({one.key: one for one in rows[:end]})
        del rows[:end]
    return [merged[one] for one in sorted(merged)]
