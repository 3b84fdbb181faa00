"""The header of a record in a bookie's log. A broker encodes it for each add (R23).

`bookie.record` shows its layout, and the files around it.
"""

import struct
from typing import Final

from crc32c import crc32c

CHECKED_FIELDS: Final = struct.Struct(">BBHIQqqI")
"""Kind, flags, further entries of a group, length, ledger, entry, LAC and digest."""
RECORD_HEADER: Final = struct.Struct(CHECKED_FIELDS.format + "I")
"""The same, and their CRC."""
RECORD_HEADER_BYTES: Final = RECORD_HEADER.size
ADD_RECORD: Final = 1
"""The kind of a record with an entry, or with a group of entries."""

_pack_fields: Final = CHECKED_FIELDS.pack
_pack_crc: Final = struct.Struct(">I").pack


def encode_record_header(
    kind: int,
    length: int,
    ledger_id: int,
    entry_id: int,
    last_add_confirmed: int,
    digest: int,
    count: int = 1,
) -> bytes:
    """Encode the header of a record whose digest is already known."""
    head = _pack_fields(kind, 0, count - 1, length, ledger_id, entry_id, last_add_confirmed, digest)
    return head + _pack_crc(crc32c(head))
