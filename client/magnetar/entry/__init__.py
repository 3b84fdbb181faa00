"""The format of a batch of messages, on the wire and on disk.

A stored entry is a prefix with the broker's metadata, followed by one batch. The SDK builds the
batch, and it never changes afterwards. It has a CRC32C over all its bytes, and one over each
uncompressed payload. Parsers raise only `InvalidFrame` for malformed input, and never allocate more
than `MAX_UNCOMPRESSED_BYTES` beyond the input's size.

Modules, in reading order:

- `layout`: the byte layout of a batch, which stores each message field as a column
- `encode`: encodes a batch
- `header`: parses the header and validates a batch
- `view`: reads the messages of a batch
- `headers`: ordered binary headers and binary keys
- `foreign`, `pulsar`, `kafka`: read the batches of other protocols
- `chunks`: reads the parts of a message that a Pulsar producer has split
- `compression`: compresses and decompresses payloads
- `prefix`: the metadata that the broker stores before each batch
- `select`: builds a batch from some messages of another
- `gather`: builds a batch from messages of several others
- `provenance`: records the original producer of a message that a broker has copied
- `retime`: replaces the delivery times of a batch
- `schema_version`: reads and replaces the schema version of a batch
- `transaction_id`: reads and replaces the transaction of a batch
"""

from magnetar.entry.encode import Columns, encode_batch, encode_foreign
from magnetar.entry.gather import gather
from magnetar.entry.header import EntryHeader, check, parse_header
from magnetar.entry.layout import (
    FORMAT_VERSION,
    MAX_MESSAGES_A_BATCH,
    MAX_UNCOMPRESSED_BYTES,
    NO_SCHEMA_VERSION,
    Attribute,
    Codec,
    Flag,
    Formats,
    WireProtocol,
)
from magnetar.entry.prefix import (
    Origin,
    Prefix,
    ScheduleMark,
    batch_flags,
    encode_prefix,
    parse_prefix,
)
from magnetar.entry.provenance import (
    Provenance,
    SchedulePlace,
    encode_provenance,
    parse_provenance,
    parse_recipient,
)
from magnetar.entry.retime import with_delivery_times
from magnetar.entry.schema_version import schema_version_of, with_schema_version
from magnetar.entry.select import indexes_of, select
from magnetar.entry.transaction_id import transaction_of, with_transaction
from magnetar.entry.view import EntryView

__all__ = [
    "FORMAT_VERSION",
    "MAX_MESSAGES_A_BATCH",
    "MAX_UNCOMPRESSED_BYTES",
    "NO_SCHEMA_VERSION",
    "Attribute",
    "Codec",
    "Columns",
    "EntryHeader",
    "EntryView",
    "Flag",
    "Formats",
    "Origin",
    "Prefix",
    "Provenance",
    "ScheduleMark",
    "SchedulePlace",
    "WireProtocol",
    "batch_flags",
    "check",
    "encode_batch",
    "encode_foreign",
    "encode_prefix",
    "encode_provenance",
    "gather",
    "indexes_of",
    "parse_header",
    "parse_prefix",
    "parse_provenance",
    "parse_recipient",
    "schema_version_of",
    "select",
    "transaction_of",
    "with_delivery_times",
    "with_schema_version",
    "with_transaction",
]
