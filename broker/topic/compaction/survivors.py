"""Decides which messages one pass of compaction keeps (C2, C3). It does no I/O."""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from broker.topic.compaction.key_table import ABSENT, KeyTable
from broker.topic.log.compacted_entry import CompactedEntry
from broker.topic.log.cut_entry import cut_entry
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.transaction_state import Ranges
from magnetar.entry import Attribute, EntryView, Flag, indexes_of, parse_header, parse_prefix
from magnetar.entry.foreign import max_timestamp_ms
from magnetar.errors import InvalidFrame, MessageTooLarge, NotSupported

MESSAGES_PER_KEY: Final = 16
"""A pass reads at most this many messages for each key that its table can hold."""
_KEPT, _SUPERSEDED = b"1", ord("0")


class Keys(NamedTuple):
    """What compaction needs to know of the messages in an entry's body, in their order."""

    keys: Sequence[bytes | None]
    """None for a message that is always kept."""
    tombstones: Sequence[int] = ()
    """The batch indexes of the tombstones."""
    is_opaque: bool = False
    """Whether a message may have a key by which it cannot be removed."""


def keys_of(entry: StoredEntry) -> Keys:
    """Read an entry's keys. An entry that cannot be decoded counts as opaque."""
    indexes = indexes_of(entry.picked) if entry.picked else range(entry.count)
    try:
        view = entry.view()
        flags = view.header.flags
        if flags & Flag.FOREIGN:  # its conversion failed
            return Keys([None] * len(indexes), is_opaque=True)
        if not flags & Flag.ATTRIBUTES:
            if not flags & Flag.PARTITION_KEYS:
                return Keys([None] * len(indexes))
            texts = view.texts(Flag.PARTITION_KEYS)
            return Keys([None if text is None else text.encode() for text in texts])
        bits = view.numbers(Flag.ATTRIBUTES)
        keys = [
            None if one & Attribute.OPAQUE else view.partition_key_bytes(index)
            for index, one in zip(indexes, bits, strict=True)
        ]
        tombstones = [
            index
            for index, one, key in zip(indexes, bits, keys, strict=True)
            if one & Attribute.TOMBSTONE and key is not None
        ]
        return Keys(keys, tombstones, any(one & Attribute.OPAQUE for one in bits))
    except InvalidFrame:
        return Keys([None] * len(indexes), is_opaque=True)


class TombstoneRules(NamedTuple):
    """When a tombstone may be removed, and whether the value that it deletes must be."""

    now_ms: int
    retention_ms: int
    consumed: int
    """The ordinal below which nobody needs a message of the log."""
    erases: bool = False
    """Whether a replaced message is removed even if it is the last one before a layout mark."""


class Survivors:
    """The decisions of one pass.

    First `scan` the log's entries from the ordinal `start` on. Then call `keep` for each entry of
    the old run, and for the scanned entries again, in order. `marks` are the ordinals at which the
    layout epochs of a resized topic begin. `addressed` has those of the redriven messages, which
    are no values of their keys.
    """

    def __init__(
        self,
        start: int,
        keys: int,
        salt: bytes,
        marks: Collection[int],
        rules: TombstoneRules,
        addressed: Ranges,
    ) -> None:
        self._start = start
        self._table = KeyTable(keys, salt)
        self._max_messages = keys * MESSAGES_PER_KEY
        self._states = bytearray()
        self._marks = marks
        self._rules = rules
        self._addressed = addressed
        # After a resize, another partition may have an older value of a deleted key.
        self._keeps_tombstones = bool(marks)
        self.has_due_tombstones = False
        """Whether it has kept tombstones that a further pass can remove at once."""

    @property
    def horizon(self) -> int:
        """The ordinal after the last scanned message."""
        return self._start + len(self._states)

    def scan(self, entry: StoredEntry) -> bool:
        """Note the keys of the log's next entry. Return False if this pass has no room for them."""
        table, states, start = self._table, self._states, self._start
        if entry.count > table.room or len(states) >= self._max_messages:
            return False
        assert entry.first_ordinal == self.horizon, "the scan must leave out no entry"
        if entry.removed or entry.first_ordinal in self._addressed:
            states += bytes([_SUPERSEDED]) * entry.count
            return True
        states += _KEPT * entry.count
        found = keys_of(entry)
        for ordinal, key in enumerate(found.keys, entry.first_ordinal):
            if key is not None and (previous := table.put(key, ordinal)) != ABSENT:
                states[previous - start] = _SUPERSEDED
        return True

    def keep(self, entry: StoredEntry) -> CompactedEntry | None:
        """Return what remains of an entry, or None."""
        rules = self._rules
        # Readers find the end of the run and of each layout epoch by its last message.
        is_last = entry.end_ordinal == self.horizon or entry.end_ordinal in self._marks
        is_pinned = entry.end_ordinal == self.horizon or (is_last and not rules.erases)
        pinned = 1 << entry.count - 1 if is_pinned else 0
        if not entry.present:  # it was aborted, or erased by an earlier pass
            return _emptied(entry, rules.now_ms) if is_last else None
        if entry.first_ordinal in self._addressed:
            return self._while_needed(entry) or (_emptied(entry, rules.now_ms) if is_last else None)
        if isinstance(entry, CompactedEntry):
            found, compacted_ms = keys_of(entry), entry.compacted_ms
            kept = entry.kept & ~self._superseded(entry, found)
        else:
            at = entry.first_ordinal - self._start
            kept = int(self._states[at : at + entry.count][::-1], 2)
            if not (kept or is_last):
                return None
            found, compacted_ms = keys_of(entry), rules.now_ms
        self._keeps_tombstones |= found.is_opaque
        tombstones = 0 if self._keeps_tombstones else _mask_of(found.tombstones, entry.count)
        if (
            rules.now_ms - compacted_ms >= rules.retention_ms
            and entry.end_ordinal <= rules.consumed
        ):
            if isinstance(entry, CompactedEntry):
                kept &= ~tombstones
            else:  # C3: a client that arrives during this pass may still read the deleted value
                self.has_due_tombstones |= bool(kept & tombstones & ~pinned)
        kept |= pinned & ~entry.removed
        if not kept:
            return _emptied(entry, rules.now_ms) if is_last else None
        body, picked = reduced(entry, kept)
        return CompactedEntry(entry, body, picked, kept, kept & tombstones, compacted_ms)

    def _while_needed(self, entry: StoredEntry) -> CompactedEntry | None:
        """Keep redriven messages until they are consumed, or their keys get later messages."""
        if entry.end_ordinal <= self._rules.consumed:
            return None
        indexes = indexes_of(entry.picked) if entry.picked else range(entry.count)
        replaced = [
            index
            for index, key in zip(indexes, keys_of(entry).keys, strict=True)
            if key is not None and self._table.get(key) > entry.first_ordinal
        ]
        if not (kept := entry.present & ~_mask_of(replaced, entry.count)):
            return None
        return CompactedEntry(entry, *reduced(entry, kept), kept, 0, self._rules.now_ms)

    def _superseded(self, entry: StoredEntry, found: Keys) -> int:
        indexes = indexes_of(entry.picked) if entry.picked else range(entry.count)
        pairs = zip(indexes, found.keys, strict=True)
        table = self._table
        return _mask_of([at for at, key in pairs if key is not None and key in table], entry.count)


def _emptied(entry: StoredEntry, now_ms: int) -> CompactedEntry:
    return CompactedEntry(entry, entry.body, entry.picked, 0, 0, now_ms)


def _mask_of(indexes: Sequence[int], count: int) -> int:
    if not indexes:
        return 0
    bits = bytearray(b"0") * count
    for index in indexes:
        bits[count - 1 - index] = ord("1")
    return int(bits, 2)


def reduced(entry: StoredEntry, kept: int) -> tuple[bytes, int]:
    """Return the body to store and its `picked` bitmap. The body never grows."""
    try:
        body, _, picked = cut_entry(entry, kept)
    except MessageTooLarge, NotSupported:
        return entry.body, entry.picked
    if len(body) > len(entry.body):  # it lost the compression of another protocol
        return entry.body, entry.picked
    if picked and _changes_timestamps(entry, body):
        return entry.body, entry.picked
    return body, int.from_bytes(picked, "little")


def _changes_timestamps(entry: StoredEntry, body: bytes) -> bool:
    """Return whether a message without a timestamp would get the highest one of its batch."""
    batch = parse_prefix(entry.body)[1]
    if not max_timestamp_ms(batch, parse_header(batch)):
        return False
    view = EntryView(parse_prefix(body)[1], verify=False)
    return not all(map(view.event_time_ms, range(view.count)))
