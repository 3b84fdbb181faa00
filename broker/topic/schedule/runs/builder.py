"""Builds the blocks of a sorted run: messages, tombstones, then the indexes by id and by key."""

from array import array
from dataclasses import replace

from broker.settings import BlockLimits
from broker.topic.schedule.runs.blocks import (
    NO_NAMES,
    Footer,
    Index,
    Name,
    NameIndex,
    NameRange,
    Status,
    encode_footer,
    encode_keys,
    encode_messages,
    encode_names,
    encode_tombstones,
)
from broker.topic.schedule.runs.due import Due
from broker.topic.schedule.runs.keys import KeyBlock, KeyEntry, KeyFilter, KeyIndex
from magnetar.entry import Codec, ScheduleMark, SchedulePlace, gather


class _Marks:
    """Builds the index for one kind of block."""

    def __init__(self) -> None:
        self.dues_ms = array("q")
        self.sequences = array("q")
        self.before = array("q")
        self.count = 0

    def block(self, first: ScheduleMark, count: int) -> None:
        self.dues_ms.append(first.due_ms)
        self.sequences.append(first.sequence)
        self.before.append(self.count)
        self.count += count

    def index(self) -> Index:
        return Index(self.dues_ms, self.sequences, self.before, self.count)


class RunBuilder:
    """Encodes a sorted run block by block. The input must already be sorted.

    The `add` methods return a block to write whenever a block is full. The `end` methods return the
    remaining partial block, if there is one.
    """

    def __init__(self, limits: BlockLimits | None = None, max_keys: int = 0) -> None:
        self._limits = limits or BlockLimits()
        self._messages: list[tuple[ScheduleMark, Due]] = []
        self._message_bytes = 0
        self._codec = Codec.NONE
        self._message_index = _Marks()
        self._stored_bytes = 0
        self._tombstones: list[ScheduleMark] = []
        self._tombstone_index = _Marks()
        self._names: list[Name] = []
        self._name_index = NameIndex(array("q"), array("q"), array("I"), NO_NAMES, NO_NAMES)
        self._keys: list[KeyEntry] = []
        self._key_count = 0
        self._key_sequences: tuple[int, ...] = ()
        """The lowest and the highest sequence number among the keys' entries."""
        self._first_keys: list[bytes] = []
        self._key_filter = KeyFilter.sized_for(max_keys)
        self._last = ScheduleMark(-1, -1)

    def add(self, mark: ScheduleMark, due: Due) -> bytes | None:
        codec, size = due.view.header.codec, due.view.message_bytes(due.batch_index)
        block = None
        if self._messages and (
            codec is not self._codec
            or len(self._messages) >= self._limits.messages
            or self._message_bytes + size > self._limits.message_bytes
        ):
            block = self.end_messages()
        self._codec = codec
        self._messages.append((mark, due))
        self._message_bytes += size
        return block

    def end_messages(self) -> bytes | None:
        if not self._messages:
            return None
        marks = [mark for mark, _ in self._messages]
        batch = gather(
            [(due.view, due.batch_index) for _, due in self._messages],
            [due.place for _, due in self._messages],
            deliver_at_ms=[mark.due_ms for mark in marks],
        )
        self._message_index.block(marks[0], len(marks))
        self._last = max(self._last, marks[-1])
        self._messages, self._message_bytes = [], 0
        block = encode_messages(array("q", [mark.sequence for mark in marks]), batch)
        self._stored_bytes += len(block)
        return block

    def add_tombstone(self, mark: ScheduleMark) -> bytes | None:
        block = self.end_tombstones() if len(self._tombstones) >= self._limits.tombstones else None
        self._tombstones.append(mark)
        return block

    def end_tombstones(self) -> bytes | None:
        if not self._tombstones:
            return None
        marks, self._tombstones = self._tombstones, []
        self._tombstone_index.block(marks[0], len(marks))
        self._last = max(self._last, marks[-1])
        return encode_tombstones(marks)

    def add_name(self, name: Name) -> bytes | None:
        block = self.end_names() if len(self._names) >= self._limits.names else None
        self._names.append(name)
        every, changed = self._name_index.every, self._name_index.changed
        every = _with(every, name.place)
        if name.status is not Status.SCHEDULED:
            changed = _with(changed, name.place)
        self._name_index = replace(self._name_index, every=every, changed=changed)
        return block

    def end_names(self) -> bytes | None:
        if not self._names:
            return None
        names, self._names = self._names, []
        first = names[0].place
        self._name_index.ledger_ids.append(first.ledger_id)
        self._name_index.entry_ids.append(first.entry_id)
        self._name_index.batch_indexes.append(first.batch_index)
        return encode_names(names)

    def add_key(self, entry: KeyEntry) -> bytes | None:
        block = self.end_keys() if len(self._keys) >= self._limits.names else None
        self._keys.append(entry)
        self._key_filter.add(entry.digest)
        return block

    def end_keys(self) -> bytes | None:
        if not self._keys:
            return None
        entries, self._keys = self._keys, []
        self._key_count += len(entries)
        sequences = [*self._key_sequences, *(entry.mark.sequence for entry in entries)]
        self._key_sequences = min(sequences), max(sequences)
        self._first_keys.append(entries[0].digest)
        return encode_keys(KeyBlock.of(entries))

    def footer(self) -> tuple[Footer, bytes]:
        """Return the footer and its encoding. Call this last."""
        keys = None
        if self._key_count:
            lowest, highest = self._key_sequences
            keys = KeyIndex(self._key_count, self._first_keys, self._key_filter, lowest, highest)
        footer = Footer(
            self._message_index.index(),
            self._tombstone_index.index(),
            self._name_index,
            self._last,
            self._stored_bytes,
            keys,
        )
        return footer, encode_footer(footer)


def _with(names: NameRange, place: SchedulePlace) -> NameRange:
    """Return the message id range `names`, extended to end at the id `place`."""
    return NameRange(place if names.is_empty else names.first, place)
