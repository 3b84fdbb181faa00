"""Copies messages for another topic, keeping their payloads and checksums."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from broker.topic.log.stored_entry import StoredEntry
from magnetar.entry import (
    NO_SCHEMA_VERSION,
    Codec,
    Columns,
    EntryView,
    Provenance,
    encode_batch,
    encode_provenance,
    parse_prefix,
)
from magnetar.entry.layout import MAX_PROPERTIES, Flag, columns_except
from magnetar.errors import MagnetarError, NotSupported

OVERHEAD_BYTES = 64

_COPIED_COLUMNS = columns_except(
    Flag.CHECKSUMS,  # kept only if every message has one
    Flag.SEQUENCE_IDS,  # moved into the provenance
    Flag.DELIVER_AT,  # dropped, since the message is already due
    Flag.EXPIRES,  # dropped, or a dead letter could expire before it is examined
    Flag.PROVENANCE,  # kept without the position in the schedule
    Flag.PROPERTIES,  # supplied by the labels
    Flag.SCHEMA_VERSIONS,  # replaced by the target topic's number
)


@dataclass(frozen=True, slots=True)
class Copy:
    """A copy of a message for another topic, without its delivery time and time to live."""

    payload: bytes
    checksum: int | None
    key: str | None
    """The key that orders the message."""
    values: list[object]
    """The message's other fields, which are copied unchanged."""
    properties: dict[str, str]
    origin: Provenance
    """The original producer, which consumers of the copy see."""
    codec: Codec
    """The compression of the original batch."""
    group: int | None
    """The message's `EntryView.batch_group`."""
    schema_version: int
    recipient: str
    """The only subscription that gets the copy, or "" if all do."""

    @property
    def size_bytes(self) -> int:
        """The approximate encoded size of the message."""
        texts = sum(len(key) + len(value) + 8 for key, value in self.properties.items())
        return len(self.payload) + texts + OVERHEAD_BYTES


class Labels(Protocol):
    """Supplies the properties of the copies of an entry's messages."""

    @property
    def cancelled(self) -> bool:
        """Whether the copies are no longer wanted, for example because their redrive has ended."""

    @property
    def recipient(self) -> str:
        """The only subscription of the target that gets the copies, or "" if all do."""

    def refused(self, error: MagnetarError) -> None:
        """Handle that the target takes no copies for `recipient`."""

    def properties(self, view: EntryView, entry: StoredEntry, index: int) -> dict[str, str]:
        """Return the complete properties for the copy of a message."""


def copy_of(view: EntryView, entry: StoredEntry, index: int, labels: Labels) -> Copy:
    """Copy one message.

    Raises InvalidFrame or NotSupported if the message cannot be decoded or its copy cannot be
    encoded.
    """
    name, sequence_id, time_ms, _ = view.origin(index)
    properties = labels.properties(view, entry, index)
    if len(properties) > MAX_PROPERTIES:
        raise NotSupported(
            f"cannot copy the message to another topic: the copy would have {len(properties):,}"
            f" properties, and the limit is {MAX_PROPERTIES:,}; skip the message"
        )
    return Copy(
        view.payload(index),
        view.checksum(index),
        view.key(index),
        [view.value(column, index) for column in _COPIED_COLUMNS],
        properties,
        Provenance(name, sequence_id, time_ms),
        view.header.codec,
        view.batch_group(index),
        view.schema_version(index),
        labels.recipient,
    )


def payload_bytes(view: EntryView, index: int) -> int:
    """Return the size of a payload without decompressing it."""
    if view.header.flags & Flag.LENGTHS:
        return view.numbers(Flag.LENGTHS)[index]
    return view.header.uncompressed_bytes // view.count


def view_of(entry: StoredEntry) -> EntryView:
    """Return a view of a stored entry's messages. Raises InvalidFrame if the entry is damaged."""
    _, batch = parse_prefix(entry.body)
    return EntryView(batch)


def encode_copies(
    producer_name: str,
    first_sequence_id: int,
    copies: Sequence[Copy],
    now_ms: int,
    schema_version: int,
) -> bytes:
    """Encode message copies as one batch.

    The batch is compressed if any original was compressed. The original checksums are kept if every
    copy has a checksum.
    """
    checksums = [copy.checksum for copy in copies]
    known = [checksum for checksum in checksums if checksum is not None]
    properties = [copy.properties for copy in copies]
    columns = Columns(
        checksums=known if len(known) == len(copies) else None,
        provenance=[encode_provenance(copy.origin, copy.recipient) for copy in copies],
        properties=properties if any(properties) else None,
    )
    if schema_version != NO_SCHEMA_VERSION:
        columns.schema_versions = [schema_version] * len(copies)
    for number, column in enumerate(_COPIED_COLUMNS):
        values = [copy.values[number] for copy in copies]
        if values.count(column.default) < len(values):
            setattr(columns, column.name, values)
    return encode_batch(
        producer_name,
        first_sequence_id,
        [copy.payload for copy in copies],
        publish_time_ms=now_ms,
        codec=max(copy.codec for copy in copies),
        columns=columns,
        derived=True,
    )
