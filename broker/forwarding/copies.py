"""Builds the batch that goes to another topic: whole messages with their producers' checksums."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

from broker.log.stored_entry import StoredEntry
from magnetar.entry import (
    Codec,
    Columns,
    EntryView,
    Provenance,
    encode_batch,
    encode_provenance,
    parse_prefix,
)
from magnetar.entry.layout import MAX_PROPERTIES, Flag
from magnetar.errors import NotSupported

OVERHEAD_BYTES = 64
Value = TypeVar("Value")


@dataclass(frozen=True, slots=True)
class Copy:
    """A message to forward. Its delivery time and time to live are not copied."""

    payload: bytes
    checksum: int | None
    partition_key: str | None
    ordering_key: str | None
    tag: str | None
    event_time_ms: int
    properties: dict[str, str]
    origin: Provenance
    """The original producer, which consumers of the copy see."""
    codec: Codec
    """How the original is stored."""

    @property
    def key(self) -> str | None:
        """The key that orders the message."""
        return self.partition_key if self.ordering_key is None else self.ordering_key

    @property
    def size_bytes(self) -> int:
        """The approximate size in a batch."""
        texts = sum(len(key) + len(value) + 8 for key, value in self.properties.items())
        return len(self.payload) + texts + OVERHEAD_BYTES


class Labels(Protocol):
    """Supplies the properties of the copies of an entry's messages."""

    @property
    def withdrawn(self) -> bool:
        """Whether forwarding was cancelled."""

    def properties(self, view: EntryView, entry: StoredEntry, index: int) -> dict[str, str]:
        """All the properties of a copy."""


def copy_of(view: EntryView, entry: StoredEntry, index: int, labels: Labels) -> Copy:
    """Copy one message. Raises InvalidFrame or NotSupported if it cannot be decoded, or if its
    copy cannot be encoded."""
    name, sequence_id, time_ms, _ = view.origin(index)
    properties = labels.properties(view, entry, index)
    if len(properties) > MAX_PROPERTIES:
        raise NotSupported(
            f"its copy would have {len(properties):,} properties, more than the limit of"
            f" {MAX_PROPERTIES:,}; skip the message"
        )
    return Copy(
        view.payload(index),
        view.checksum(index),
        view.partition_key(index),
        view.ordering_key(index),
        view.tag(index),
        view.event_time_ms(index),
        properties,
        Provenance(name, sequence_id, time_ms),
        view.header.codec,
    )


def payload_bytes(view: EntryView, index: int) -> int:
    """Return the size of a payload without decompressing it."""
    if view.header.flags & Flag.LENGTHS:
        return view.numbers(Flag.LENGTHS)[index]
    return view.header.uncompressed_bytes // view.count


def opened(entry: StoredEntry) -> EntryView:
    """The messages of a stored entry, its checksum verified; raises InvalidFrame."""
    _, batch = parse_prefix(entry.body)
    return EntryView(batch)


def encode_copies(
    producer_name: str, first_sequence_id: int, copies: Sequence[Copy], now_ms: int
) -> bytes:
    """Encode copies as one batch, compressed if any original was. The original checksums are kept
    if all copies have one."""
    checksums = [copy.checksum for copy in copies]
    known = [checksum for checksum in checksums if checksum is not None]
    return encode_batch(
        producer_name,
        first_sequence_id,
        [copy.payload for copy in copies],
        publish_time_ms=now_ms,
        codec=max(copy.codec for copy in copies),
        columns=Columns(
            event_times_ms=_unless_all(0, [copy.event_time_ms for copy in copies]),
            partition_keys=_unless_all(None, [copy.partition_key for copy in copies]),
            ordering_keys=_unless_all(None, [copy.ordering_key for copy in copies]),
            tags=_unless_all(None, [copy.tag for copy in copies]),
            properties=_unless_all({}, [copy.properties for copy in copies]),
            provenance=[encode_provenance(copy.origin) for copy in copies],
            checksums=known if len(known) == len(copies) else None,
        ),
        derived=True,
    )


def _unless_all(default: Value, column: list[Value]) -> list[Value] | None:
    return None if all(value == default for value in column) else column
