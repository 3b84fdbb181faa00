"""Reduces ("cuts") an entry to the messages that one consumer is to receive."""

import logging
from collections.abc import Container
from typing import NamedTuple

from broker.api.requests import Part
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import full_mask
from magnetar.entry import (
    Codec,
    EntryView,
    Flag,
    indexes_of,
    parse_header,
    parse_prefix,
    select,
)
from magnetar.errors import InvalidFrame, NotSupported

_log = logging.getLogger(__name__)


class Cut(NamedTuple):
    """The bytes of an entry to deliver, and which of its messages are for the consumer.

    If the entry is sent whole, `skip` is a bitmap of the messages that the consumer must ignore. If
    messages were removed from the entry, `picked` is a bitmap of the remaining messages, by their
    original indexes.
    """

    body: bytes
    skip: bytes
    picked: bytes


CUT_MESSAGE_COST_BYTES = 250
"""The CPU cost of extracting one message from a batch.

The unit is bytes: one extraction costs as much as sending this many bytes.
"""
WHOLE_BYTES = 4_096
"""An entry is sent whole unless removing unwanted messages saves more than this many bytes."""
MAX_KEPT_BYTES = 1 << 20
"""The largest decoded entry that is kept from one pass to the next."""


def cutting_cost_bytes(entry: StoredEntry, messages: int, parts: int = 1) -> int:
    """Return the CPU cost of extracting the given number of messages from an entry.

    The unit is bytes: the extraction costs as much as sending the returned number of bytes. An
    entry that is cut into several `parts` is decoded only once.
    """
    header = parse_header(parse_prefix(entry.body)[1])
    if header.flags & Flag.FOREIGN:  # all its messages are converted first
        decoded = header.uncompressed_bytes + header.count * CUT_MESSAGE_COST_BYTES
    else:
        decoded = 0 if header.codec is Codec.NONE else header.uncompressed_bytes
    return decoded // parts + messages * CUT_MESSAGE_COST_BYTES


def cutting_pays(entry: StoredEntry, mask: int, consumers: int = 1) -> bool:
    """Return whether extracting some messages is cheaper than sending the whole entry.

    `mask` selects the messages to extract, for one of the `consumers` that share the entry.
    """
    size, messages = len(entry.body), mask.bit_count()
    saved = size - size * messages // entry.count
    parts = max(min(consumers, entry.count // messages), 1)
    return saved > WHOLE_BYTES and saved > cutting_cost_bytes(entry, messages, parts)


def bitmap(bits: int, count: int) -> bytes:
    """Encode the bitmask `bits`, which covers `count` messages, as bytes for the wire."""
    return bits.to_bytes((count + 7) // 8, "little")


def whole_entry(entry: StoredEntry, mask: int) -> Cut:
    """Return the stored entry unchanged, with the unwanted messages marked as skipped.

    `mask` is a bitmask of the wanted messages.
    """
    everything = entry.picked or full_mask(entry.count)
    skip = b"" if mask == everything else bitmap(everything & ~mask, entry.count)
    return Cut(entry.body, skip, bitmap(entry.picked, entry.count) if entry.picked else b"")


def cut_entry(entry: StoredEntry, mask: int, opened: OpenedEntry | None = None) -> Cut:
    """Return an entry with only the messages that the bitmask `mask` selects.

    The messages keep their producer's checksums. An entry that cannot be decoded is returned whole,
    so that the consumer sees the error. At most MAX_UNCOMPRESSED_BYTES are decompressed. `opened`
    caches the decompressed entry between calls.
    """
    if mask == (entry.picked or full_mask(entry.count)):
        return whole_entry(entry, mask)
    try:
        view = (opened or OpenedEntry()).view(entry)
        part = select(view, indexes_of(mask))
    except (InvalidFrame, NotSupported) as error:
        _log.warning("%s cannot be cut: %s", entry.position, error)
        return whole_entry(entry, mask)
    _, batch = parse_prefix(entry.body)
    prefix = entry.body[: len(entry.body) - len(batch)]
    return Cut(prefix + part, b"", bitmap(mask, entry.count))


class OpenedEntry:
    """Caches the last decoded entry, so that one that is sent in parts is decoded only once."""

    __slots__ = ("_entry", "_view")

    def __init__(self) -> None:
        self._entry: StoredEntry | None = None
        self._view: EntryView | None = None

    def view(self, entry: StoredEntry) -> EntryView:
        """Return the decoded entry, from the cache if possible.

        Raises InvalidFrame if the entry is malformed.
        """
        if entry is not self._entry or self._view is None:
            self._view = entry.view(verify=True)
            self._entry = entry
        return self._view

    def part(self, entry: StoredEntry, mask: int, redelivered: int, epoch: int) -> Part | None:
        """Return a delivery of these messages, or None if it needs the stored bytes."""
        if entry.is_compacted:
            return None
        part = Part(entry.ledger_id, entry.entry_id, entry.body, b"", redelivered, epoch)
        try:
            part.view = self.view(entry)
        except InvalidFrame:
            return None
        part.indexes = indexes_of(mask)
        part.size_bytes = len(entry.body) * len(part.indexes) // entry.count
        return part

    def keep(self, entries: Container[StoredEntry]) -> int:
        """Forget the entry unless it is one of these. Return the memory that is still used."""
        if self._view is None:
            return 0
        size_bytes = self._view.header.uncompressed_bytes
        if size_bytes <= MAX_KEPT_BYTES and self._entry in entries:
            return size_bytes
        self.forget()
        return 0

    def forget(self) -> None:
        self._entry = self._view = None
