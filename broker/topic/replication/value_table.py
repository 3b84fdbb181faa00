"""Finds the latest message of each key in a compacted topic, in bounded memory."""

import struct
from collections.abc import AsyncIterator, Iterator
from hashlib import blake2b
from typing import Final, NamedTuple

from broker.topic.log.compacted_log import CompactedLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.replication.replica import Replica
from broker.topic.schedule.late import LATE_MS
from broker.topic.state.origin_map import HERE
from broker.topic.state.replication_state import DUE
from ledger.position import BEFORE_FIRST
from magnetar.entry import (
    Attribute,
    EntryView,
    Flag,
    Prefix,
    indexes_of,
    parse_header,
    parse_prefix,
)
from magnetar.entry.chunks import chunk_of
from magnetar.errors import ConnectionFailed, InvalidFrame
from magnetar.runtime.clock import yield_to_loop

ALL_KEYS: Final = 1 << 63
"""The end of the range into which `place_of` maps the keys."""
READ_ENTRIES: Final = 500
READ_BYTES: Final = 1 << 20
TURN_MESSAGES: Final = 500
"""After this many messages, a scan yields to the event loop. An entry counts as 10 more."""
KEY_COST: Final = 4
"""A key takes about this many times the memory that it takes in a pass of compaction."""
_PACKED: Final = struct.Struct("<q8sqIQqB")


class CompactedKind:
    """The bits of `Value.kind`, which are also sent to peers."""

    TOMBSTONE: Final = 1
    KEYLESS: Final = 2
    """It has no key, and its contents identify it."""
    DELAYED: Final = 4
    """Each cluster takes it from its own schedule, and has its own origin id for it."""
    RELAYED: Final = 8
    """This cluster got it from a comparison."""
    UNREADABLE: Final = 16
    """It stands for an entry whose keys cannot be read, such as an encrypted batch."""
    EARLY_CHUNK: Final = 32
    """It is a chunk other than the last. Tables leave it out."""
    LATE: Final = 64
    """It was stored over `LATE_MS` after it was due, or after it was published elsewhere."""


class Value(NamedTuple):
    """What two clusters need to know of a message to decide which one a key should have."""

    ordinal: int
    digest: bytes
    publish_time_ms: int
    origin: str
    ledger_id: int
    """The ledger in its origin id, or 0 if that is no longer known."""
    number: int
    kind: int


def place_of(key: bytes) -> int:
    """Return a number below `ALL_KEYS` for the hash of a key."""
    return int.from_bytes(key[:8]) >> 1


def _hash(size: int, *parts: bytes) -> bytes:
    return blake2b(b"".join(parts), digest_size=size).digest()


def contents_of(entry: StoredEntry) -> list[tuple[int, bytes, bytes, int, int]]:
    """Return the batch index, key hash, digest, publish time and kind of an entry's messages."""
    batch = parse_prefix(entry.body)[1]
    try:
        view = entry.view()
        if not view.header.flags & Flag.FOREIGN:
            chunk = chunk_of(batch) if entry.count == 1 and entry.is_extended else None
            kind = CompactedKind.EARLY_CHUNK if chunk and not chunk.is_last else 0
            return [_content(view, index, kind) for index in indexes_of(entry.present)]
    except InvalidFrame:
        pass
    header = parse_header(batch)
    key = _hash(16, b"?%d,%d" % (header.publish_time_ms, header.first_sequence_id))
    return [
        (0, key, key[:8], header.publish_time_ms, CompactedKind.UNREADABLE | CompactedKind.KEYLESS)
    ]


def _content(view: EntryView, index: int, kind: int) -> tuple[int, bytes, bytes, int, int]:
    is_copy = view.header.flags & Flag.PROVENANCE
    time_ms = view.origin(index).publish_time_ms if is_copy else view.header.publish_time_ms
    attributes, key = view.attributes(index), view.partition_key_bytes(index)
    if key is not None and attributes & Attribute.TOMBSTONE:
        kind |= CompactedKind.TOMBSTONE
    digest = _hash(8, b"%d,%d," % (time_ms, kind & CompactedKind.TOMBSTONE), view.payload(index))
    if key is not None:
        return index, _hash(16, b"=", key), digest, time_ms, kind
    name = b"#%d,%d," % (time_ms, 0 if is_copy else view.sequence_id(index))
    # All chunks of a message get one name.
    content = b"" if attributes & Attribute.OPAQUE else digest
    return index, _hash(16, name, content), digest, time_ms, kind | CompactedKind.KEYLESS


def _is_late(prefix: Prefix, publish_time_ms: int) -> bool:
    if prefix.mark is not None:
        return prefix.append_time_ms - prefix.mark.due_ms > LATE_MS
    if prefix.origin is None or prefix.origin.entry_id < DUE:
        return False
    return prefix.origin.entry_id == DUE or prefix.append_time_ms - publish_time_ms > LATE_MS


class ValueTable:
    """The latest values of the keys with a place from `low` to `high - 1`.

    Call `fill` once. It lowers `high` if there are too many keys. After that, `catch_up` only notes
    which keys have changed.
    """

    def __init__(self, replica: Replica, low: int, high: int) -> None:
        self._replica = replica
        self._log = CompactedLog(replica.log)
        self.low, self.high = low, high
        self.max_keys = max(replica.site.limits.compaction_keys // KEY_COST, 1)
        self._values: dict[bytes, bytes] = {}
        self._origins: dict[str, int] = {}
        self._after, self._end = BEFORE_FIRST, 0
        self._began_ms = replica.clock.wall_ms()
        self._turn_left = TURN_MESSAGES
        self.changed: set[bytes] = set()
        """The keys with a message that the table lacks, or whose transaction is open."""
        self.own_entries: set[int] = set()
        """The first ordinals of the entries that do not count as changes."""

    def get(self, key: bytes) -> Value | None:
        if (packed := self._values.get(key)) is None:
            return None
        ordinal, digest, time_ms, origin, ledger_id, number, kind = _PACKED.unpack(packed)
        return Value(ordinal, digest, time_ms, [*self._origins][origin], ledger_id, number, kind)

    def values_in(self, entry: StoredEntry) -> Iterator[tuple[bytes, Value]]:
        """Yield the key hashes and values of an entry's messages that are in the table's range."""
        if not entry.present or entry.first_ordinal in self._replica.log.recipients.addressed:
            return
        prefix, state = parse_prefix(entry.body)[0], self._replica.state
        origin, ledger_id, number, more = self._replica.origin, 0, entry.first_ordinal, 0
        if prefix.mark is not None or (prefix.origin and prefix.origin.entry_id == DUE):
            more = CompactedKind.DELAYED
        elif prefix.origin is not None:
            origin, ledger_id = prefix.origin.cluster_id, prefix.origin.ledger_id
            number, more = prefix.watermark, CompactedKind.RELAYED * (prefix.origin.entry_id < DUE)
        elif (run := state.log.at(number)) is not None and run.ledger.origin == HERE:
            ledger_id = run.ledger.ledger_id
        for index, key, digest, time_ms, kind in contents_of(entry):
            if self.low <= place_of(key) < self.high:
                ids = origin, ledger_id, number + index
                kind |= more | CompactedKind.LATE * _is_late(prefix, time_ms)
                yield key, Value(entry.first_ordinal + index, digest, time_ms, *ids, kind)

    async def entries(self, first: int, end: int) -> AsyncIterator[StoredEntry]:
        """Yield the entries of a compacted read from the ordinal `first` up to `end`."""
        after = await self._log.before_ordinal(first) if first else BEFORE_FIRST
        while found := await self._log.read(after, READ_ENTRIES, READ_BYTES):
            for entry in found:
                if entry.first_ordinal >= end:
                    return
                yield entry
                after = entry.position
                self._turn_left -= entry.present.bit_count() + 10
                if self._turn_left <= 0:
                    self._turn_left = TURN_MESSAGES
                    await yield_to_loop()

    async def fill(self, end: int) -> None:
        """Read the messages below `end`, which must not be above an open transaction."""
        async for entry in self.entries(0, end):
            for key, value in self.values_in(entry):
                if not value.kind & CompactedKind.EARLY_CHUNK:
                    origin = self._origins.setdefault(value.origin, len(self._origins))
                    self._values[key] = _PACKED.pack(*value[:3], origin, *value[4:])
            while len(self._values) > self.max_keys and self.high - self.low > 1:
                self.narrow((self.low + self.high) // 2)
            self._after = entry.position
        self._end = end

    def narrow(self, high: int) -> None:
        if high < self.high:
            self.high = high
            self._values = {key: one for key, one in self._values.items() if place_of(key) < high}

    async def catch_up(self) -> None:
        """Bring `changed` up to date. It stays so until the caller next awaits something.

        Raises ConnectionFailed if the changes cannot be known any more.
        """
        log = self._log
        while self._after < log.last_position:
            cached = log.cached(self._after.ledger_id, self._after.entry_id + 1)
            found = [cached] if cached else await log.read(self._after, READ_ENTRIES, READ_BYTES)
            self._refuse_if_tombstones_expired()
            for entry in found:
                self._note(entry)
                self._after, self._end = entry.position, entry.end_ordinal
            if not found:
                break
        self._refuse_if_tombstones_expired()
        for entry in self._replica.log.unconfirmed():
            self._note(entry)

    def _note(self, entry: StoredEntry) -> None:
        if entry.first_ordinal not in self.own_entries:
            self.changed.update(key for key, _ in self.values_in(entry))
        if len(self.changed) > self.max_keys * KEY_COST:
            raise ConnectionFailed("too many keys changed during the comparison")

    def _refuse_if_tombstones_expired(self) -> None:
        replica, run = self._replica, self._replica.log.compacted_run
        age_ms = replica.clock.wall_ms() - self._began_ms
        is_passed = run is not None and run.horizon > self._end
        if is_passed and age_ms >= replica.topic.policies.tombstone_retention_ms:
            raise ConnectionFailed("the topic was compacted during the comparison")
