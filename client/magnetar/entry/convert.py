"""Converts a batch for a client or peer that cannot read its format."""

from __future__ import annotations

from base64 import b64encode
from typing import Final

from magnetar.entry.encode import Columns, encode_batch
from magnetar.entry.foreign import foreign_protocol
from magnetar.entry.header import Buffer, EntryHeader, parse_header
from magnetar.entry.layout import (
    COLUMNS,
    FORMAT_VERSION,
    VERSION_AT,
    Attribute,
    Codec,
    Flag,
    Formats,
)
from magnetar.entry.view import EntryView

NULL_PROPERTY: Final = "magnetar.null_value"
"""In version 1, the property that marks a message without a value."""
ENVELOPE_PROPERTY: Final = "magnetar.envelope"
"""In version 1, the property with the envelope of an opaque payload, in base64."""
_ENVELOPES: Final = next(column for column in COLUMNS if column.flag == Flag.ENVELOPES)


def formats_needed(batch: Buffer, header: EntryHeader | None = None) -> int:
    """Return the `Formats` bits that a reader of this valid batch must have."""
    if batch[VERSION_AT] == FORMAT_VERSION:
        return 0
    header = header or parse_header(batch)
    if not header.flags & Flag.FOREIGN:
        return Formats.EXTENDED
    return Formats.EXTENDED | 1 << foreign_protocol(batch, header)


def convert(batch: Buffer, formats: int) -> bytes:
    """Encode a batch's messages for a reader of these `Formats`. Raises InvalidFrame."""
    stored, view = parse_header(batch), EntryView(batch, verify=False)
    header, indexes, columns = view.header, range(view.count), Columns()
    payloads, is_extended = view.payloads(), bool(formats & Formats.EXTENDED)
    for column in COLUMNS:
        if header.flags & column.flag and (is_extended or column.flag <= 0xFFFF):
            setattr(columns, column.name, view.values(column, indexes))
    if header.flags & Flag.ATTRIBUTES and not is_extended:
        properties = [_properties_in_version_1(view, index) for index in indexes]
        columns.properties = properties if any(properties) else None
    was_compressed = view.converted and stored.uncompressed_bytes > stored.stored_bytes
    return encode_batch(
        header.producer_name,
        header.first_sequence_id,
        payloads,
        publish_time_ms=header.publish_time_ms,
        codec=Codec.LZ4 if was_compressed else header.codec,
        columns=columns,
        derived=True,
    )


def _properties_in_version_1(view: EntryView, index: int) -> dict[str, str]:
    properties = view.properties(index)
    if view.is_null(index):
        properties[NULL_PROPERTY] = "true"
    if view.attributes(index) & Attribute.OPAQUE:
        properties[ENVELOPE_PROPERTY] = b64encode(view.value(_ENVELOPES, index) or b"").decode()
    return properties
