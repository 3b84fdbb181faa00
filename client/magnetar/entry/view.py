"""Reads the messages of a batch lazily, decoding each column only when it is first needed."""

from base64 import b64decode
from collections.abc import Callable, Iterable, Sequence, Set
from contextlib import suppress
from itertools import accumulate, compress, pairwise
from struct import Struct
from typing import Any, AnyStr, NamedTuple

from crc32c import crc32c

from magnetar.entry.compression import decompress
from magnetar.entry.foreign import columns_of_foreign, timestamps_ms
from magnetar.entry.header import Buffer, EntryHeader, check, check_columns, parse_header
from magnetar.entry.headers import Header, parse_headers
from magnetar.entry.layout import (
    BYTES,
    BYTES_COLUMNS,
    NO_SCHEMA_VERSION,
    NO_TEXT,
    NUMERIC_COLUMNS,
    PAIRS,
    TEXT,
    TEXT_COLUMNS,
    Attribute,
    Codec,
    Column,
    Flag,
    WireProtocol,
    read_column,
)
from magnetar.entry.provenance import Provenance, parse_provenance
from magnetar.errors import InvalidFrame

_TYPECODES = dict(NUMERIC_COLUMNS)
_PRODUCER_TEXTS = tuple(flag for flag in TEXT_COLUMNS if flag != Flag.PROVENANCE)
_OPENED_FIRST = Flag.FOREIGN | Flag.DERIVED
"""The flags of batches whose payload section must pass the checks of `_open_payload`."""
_WRONG_LENGTHS = "invalid batch: the payload lengths do not add up to the size in the header"


class EntryView:
    """Access to the messages of one batch by index.

    The constructor verifies the batch's checksum and column sizes. Each payload's own checksum is
    verified too if the batch is compressed or was rebuilt from other batches. Every method raises
    InvalidFrame for malformed data.

    A foreign batch is converted to columns first, and `header` describes the result.
    """

    picked = False
    """Whether a filter removed messages from the batch. The remaining messages keep their original
    batch indexes.
    """

    __slots__ = (
        "_buffer",
        "_chosen_ms",
        "_columns",
        "_given",
        "_offsets",
        "_payload",
        "_size",
        "_starts",
        "converted",
        "header",
    )

    def __init__(self, buffer: Buffer, *, verify: bool = True) -> None:
        self._buffer = memoryview(buffer)
        self.header: EntryHeader = check(self._buffer) if verify else parse_header(self._buffer)
        self.converted = False
        """Whether the view reads a conversion of the given batch."""
        if self.header.flags & Flag.FOREIGN:
            with suppress(InvalidFrame):  # raised again when a payload is read
                self._given = self._buffer, self.header
                self._chosen_ms: Sequence[int] | None = None
                self._buffer = memoryview(columns_of_foreign(self._buffer, self.header))
                self.header, self.converted = parse_header(self._buffer), True
        self._starts: dict[int, int] | None = None
        self._columns: dict[int, Sequence[Any]] = {}
        self._payload: bytes | None = None
        self._offsets: list[int] | None = None
        self._size = self.header.uncompressed_bytes // self.header.count

    @property
    def count(self) -> int:
        return self.header.count

    def payload(self, index: int) -> bytes:
        """Return the uncompressed payload of a message."""
        payload = self._payload
        if payload is None:
            payload = self._open_payload()
        offsets = self._offsets
        if offsets is None:
            return payload[index * self._size : (index + 1) * self._size]
        return payload[offsets[index] : offsets[index + 1]]

    def message_bytes(self, index: int) -> int:
        """Return the size of a message: its uncompressed payload, keys, tag and properties."""
        flags = self.header.flags
        if self._offsets is None:
            if flags & Flag.LENGTHS:
                size = self.numbers(Flag.LENGTHS)[self._place(index)]
            else:
                size = self._size
        else:
            place = self._place(index)
            size = self._offsets[place + 1] - self._offsets[place]
        if flags & Flag.PROPERTIES:
            first, last = self._properties_span(self._place(index))
            size += last - first
        for flag in _PRODUCER_TEXTS:
            if flags & flag:
                size += len((self._text(flag, index) or "").encode())
        if flags > 0xFFFF:
            size += sum(len(self._bytes(flag, index) or b"") for flag in BYTES_COLUMNS)
        return size

    def _place(self, index: int) -> int:
        """Convert a message's index in the original batch to its index in the columns.

        The two indexes differ only if a filter has removed messages from the batch.
        """
        return index

    def payloads(self) -> list[bytes]:
        """Return the payloads of all messages."""
        header = self.header
        section: Buffer | None = self._payload
        if section is None:
            is_plain = header.codec is Codec.NONE and not header.flags & _OPENED_FIRST
            section = self._stored_payload() if is_plain else self._open_payload()
        if header.flags & Flag.LENGTHS:
            layout = Struct("%ds" * header.count % tuple(self.numbers(Flag.LENGTHS)))
        else:
            layout = Struct(f"{self._size}s" * header.count)
        if layout.size != len(section):
            raise InvalidFrame(_WRONG_LENGTHS)
        return list(layout.unpack(section))  # one call in C copies them all

    def sequence_id(self, index: int) -> int:
        if self.header.flags & Flag.SEQUENCE_IDS:
            return self.numbers(Flag.SEQUENCE_IDS)[index]
        return self.header.first_sequence_id + index

    def event_time_ms(self, index: int) -> int:
        """Return a message's event time, or 0 if it has none."""
        return self._number_or_zero(Flag.EVENT_TIMES, index)

    def timestamp_ms(self, index: int) -> int:
        """Return a message's event time, or else its publish time.

        A record in a Kafka producer's batch has its own timestamp, even if that is 0 or negative.
        """
        if time_ms := self.event_time_ms(index):
            return time_ms
        if self.converted:
            if self._chosen_ms is None:
                self._chosen_ms = timestamps_ms(*self._given)
            if self._chosen_ms:
                return self._chosen_ms[self._place(index)]
        is_copy = self.header.flags & Flag.PROVENANCE
        return self.origin(index).publish_time_ms if is_copy else self.header.publish_time_ms

    def deliver_at_ms(self, index: int) -> int:
        """Return a message's delivery time, or 0 if it is not delayed."""
        return self._number_or_zero(Flag.DELIVER_AT, index)

    def delivery_times_ms(self) -> Sequence[int]:
        """Return the delivery times of all messages. The batch must have this column."""
        return self.numbers(Flag.DELIVER_AT)

    def expires_after_ms(self, index: int) -> int:
        """Return a message's time to live, or 0 if the topic's policy applies.

        The time starts when the broker appends the message to the topic.
        """
        return self._number_or_zero(Flag.EXPIRES, index)

    def checksum(self, index: int) -> int | None:
        """Return the CRC32C of a message's payload, or None if the batch has no checksums."""
        if not self.header.flags & Flag.CHECKSUMS:
            return None
        return self.numbers(Flag.CHECKSUMS)[index]

    def partition_key(self, index: int) -> str | None:
        return self._text(Flag.PARTITION_KEYS, index)

    def ordering_key(self, index: int) -> str | None:
        return self._text(Flag.ORDERING_KEYS, index)

    def key(self, index: int) -> str | None:
        """Return a message's ordering key, or its partition key if it has no ordering key."""
        ordering_key = self.ordering_key(index)
        return self.partition_key(index) if ordering_key is None else ordering_key

    def keys(self) -> Sequence[str | None] | None:
        """Return the `key` of each message, or None if the batch has no keys."""
        columns = [
            self.texts(flag)
            for flag in (Flag.ORDERING_KEYS, Flag.PARTITION_KEYS)
            if self.header.flags & flag
        ]
        if len(columns) < 2:
            return columns[0] if columns else None
        return [
            partition_key if ordering_key is None else ordering_key
            for ordering_key, partition_key in zip(*columns, strict=True)
        ]

    def tag(self, index: int) -> str | None:
        return self._text(Flag.TAGS, index)

    def attributes(self, index: int) -> int:
        """Return a message's `Attribute` bits."""
        return self._number_or_zero(Flag.ATTRIBUTES, index)

    def priority(self, index: int) -> int:
        return self._number_or_zero(Flag.PRIORITIES, index)

    def is_null(self, index: int) -> bool:
        return bool(self.attributes(index) & Attribute.NULL_VALUE)

    def partition_key_bytes(self, index: int) -> bytes | None:
        return self._key_bytes(Flag.PARTITION_KEYS, Attribute.BINARY_PARTITION_KEY, index)

    def ordering_key_bytes(self, index: int) -> bytes | None:
        return self._key_bytes(Flag.ORDERING_KEYS, Attribute.BINARY_ORDERING_KEY, index)

    def _key_bytes(self, flag: int, binary: int, index: int) -> bytes | None:
        if (text := self._text(flag, index)) is None:
            return None
        if self.attributes(index) & binary:
            with suppress(ValueError):
                return b64decode(text, validate=True)
        return text.encode()

    def schema_version(self, index: int) -> int:
        """Return the version of the topic's schema that wrote a message, or NO_SCHEMA_VERSION."""
        if not self.header.flags & Flag.SCHEMA_VERSIONS:
            return NO_SCHEMA_VERSION
        return self.numbers(Flag.SCHEMA_VERSIONS)[self._place(index)]

    def headers(self, index: int) -> list[Header]:
        """Return a message's headers in their order. By default, these are its properties."""
        if (block := self._bytes(Flag.HEADERS, index)) is not None:
            return parse_headers(block)
        return [(name.encode(), value.encode()) for name, value in self.properties(index).items()]

    def envelope(self, index: int, protocol: WireProtocol) -> bytes | None:
        """Return a message's fields that only this protocol has, or None."""
        found = self._bytes(Flag.ENVELOPES, index)
        return found[1:] if found and found[0] == protocol else None

    def batch_group(self, index: int) -> int | None:
        """Return a value that all messages of a log entry must share, or None if it must be alone.

        A Pulsar consumer gets one schema version and one envelope for a whole entry.
        """
        if self.header.flags <= 0xFFFF:
            return NO_SCHEMA_VERSION
        return None if self.attributes(index) & Attribute.OPAQUE else self.schema_version(index)

    def provenance(self, index: int) -> str | None:
        """Return a message's original producer in encoded form, or None if the message is not a
        copy.
        """
        return self._text(Flag.PROVENANCE, index)

    def origin(self, index: int) -> Provenance:
        """Return a message's original producer, sequence id and publish time.

        If a broker copied the message from another batch, the values come from the provenance
        column. Otherwise they come from this batch's header.
        """
        text = self._text(Flag.PROVENANCE, index)
        if text is not None:
            return parse_provenance(text)
        header = self.header
        return Provenance(header.producer_name, self.sequence_id(index), header.publish_time_ms)

    def properties(self, index: int) -> dict[str, str]:
        """Return a message's properties as a new dict."""
        if not self.header.flags & Flag.PROPERTIES:
            return {}
        first, last = self._properties_span(index)
        return _read_properties(bytes(self._buffer[first:last]))

    def properties_of(
        self, indexes: Sequence[int], omitted: Set[str] = frozenset()
    ) -> list[dict[str, str]]:
        """Return the `properties` of these messages, without the names in `omitted`.

        It is faster than `properties` if the messages have the same names and sizes of values.
        """
        if not self.header.flags & Flag.PROPERTIES:
            return [{} for _ in indexes]
        buffer, found = self._buffer, []
        layouts: dict[int, _Layout | None] = {}
        spans = map(self._properties_span, map(self._place, indexes) if self.picked else indexes)
        for first, last in spans:
            size = last - first
            if (layout := layouts.get(size)) is not None:
                fields = layout.unpack(buffer, first)
                if fields[::2] == layout.frames:
                    try:
                        values = map(bytes.decode, compress(fields[1::2], layout.wanted))
                        found.append(dict(zip(layout.names, values, strict=False)))
                        continue
                    except UnicodeDecodeError:
                        pass  # reported below
            properties = _read_properties(block := bytes(buffer[first:last]))
            if size not in layouts:
                layouts[size] = None  # a layout pays only for a size that recurs
            elif layout is None:
                layouts[size] = _layout_of(block, properties, omitted)
            for name in omitted:
                properties.pop(name, None)
            found.append(properties)
        return found

    def _properties_span(self, index: int) -> tuple[int, int]:
        ends = self._columns.get(Flag.PROPERTIES)
        start = self.header.columns_start + self.header.columns_bytes
        if ends is None:
            sizes = read_column(self._buffer, start, "I", self.count)
            ends = list(accumulate(sizes, initial=self.count * 4))
            if ends[-1] != self.header.properties_bytes:
                raise InvalidFrame(
                    "invalid batch: the property blocks do not match the size of the properties"
                    " section"
                )
            self._columns[Flag.PROPERTIES] = ends
        return start + ends[index], start + ends[index + 1]

    def verify_messages(self) -> None:
        """Decode every message once, so that no later read can fail.

        Raises InvalidFrame for malformed data, and NotSupported if the codec's library is missing.
        """
        self._open_payload()
        if self.header.codec is Codec.NONE:
            self._verify_payloads()
        for flag in TEXT_COLUMNS:
            if self.header.flags & flag:
                self._read_texts(flag)
        if self.header.flags & Flag.PROPERTIES:
            for place in range(self.count):
                first, last = self._properties_span(place)
                _read_properties(bytes(self._buffer[first:last]))
        if self.header.flags & Flag.PROVENANCE:
            for text in self._read_texts(Flag.PROVENANCE):
                if text is not None:
                    parse_provenance(text)
        if self.header.flags & Flag.HEADERS:
            for block in self._blobs(Flag.HEADERS):
                parse_headers(block or b"")

    def _stored_payload(self) -> memoryview:
        return self._buffer[len(self._buffer) - self.header.stored_bytes :]

    def _open_payload(self) -> bytes:
        header = self.header
        if header.flags & Flag.FOREIGN:
            columns_of_foreign(self._buffer, header)  # raises the constructor's error
        payload = decompress(self._stored_payload(), header.codec, header.uncompressed_bytes)
        if header.flags & Flag.LENGTHS:
            offsets = list(accumulate(self.numbers(Flag.LENGTHS), initial=0))
            if offsets[-1] != len(payload):
                raise InvalidFrame(_WRONG_LENGTHS)
            self._offsets = offsets
        self._payload = payload
        if header.codec is not Codec.NONE or header.flags & Flag.DERIVED:
            self._verify_payloads()
        return payload

    def _verify_payloads(self) -> None:
        if not self.header.flags & Flag.CHECKSUMS:
            return
        if list(map(crc32c, self.payloads())) != list(self.numbers(Flag.CHECKSUMS)):
            self._payload = None
            raise InvalidFrame("a message's checksum does not match its bytes")

    def _start(self, flag: int) -> int:
        if self._starts is None:
            self._starts = check_columns(self._buffer, self.header)
        return self._starts[flag]

    def value(self, column: Column, index: int) -> Any:
        """Return a message's value in a column, or the default if the batch lacks the column."""
        _, flag, kind, default = column
        if not self.header.flags & flag:
            return default
        if kind == PAIRS:
            return self.properties(index)
        return self._column(flag, kind)[self._place(index)]

    def values(self, column: Column, indexes: Sequence[int]) -> list[Any]:
        """Return the values of several messages in one column. The batch must have the column."""
        _, flag, kind, _ = column
        if kind == PAIRS:
            return [self.properties(index) for index in indexes]
        values = self._column(flag, kind)
        return [values[place] for place in (map(self._place, indexes) if self.picked else indexes)]

    def _column(self, flag: int, kind: str) -> Sequence[Any]:
        if kind == TEXT:
            return self.texts(flag)
        return self._blobs(flag) if kind == BYTES else self.numbers(flag)

    def _bytes(self, flag: int, index: int) -> bytes | None:
        if not self.header.flags & flag:
            return None
        column = self._columns.get(flag) or self._blobs(flag)
        return column[self._place(index) if self.picked else index]

    def _blobs(self, flag: int) -> Sequence[bytes | None]:
        column = self._columns.get(flag)
        if column is None:
            lengths, blob, ends = self._sized_column(flag)
            blobs = [blob[start:end] for start, end in pairwise(ends)]
            column = self._columns[flag] = _without_absent(blobs, lengths)
        return column

    def numbers(self, flag: int) -> Sequence[int]:
        """Return the numeric column with this flag. The batch must have it."""
        column = self._columns.get(flag)
        if column is None:
            column = read_column(self._buffer, self._start(flag), _TYPECODES[flag], self.count)
            self._columns[flag] = column
        return column

    def _number_or_zero(self, flag: int, index: int) -> int:
        return self.numbers(flag)[index] if self.header.flags & flag else 0

    def _text(self, flag: int, index: int) -> str | None:
        return self.texts(flag)[index] if self.header.flags & flag else None

    def texts(self, flag: int) -> Sequence[str | None]:
        """Return the text column with this flag. The batch must have it."""
        column = self._columns.get(flag)
        if column is None:
            column = self._columns[flag] = self._read_texts(flag)
        return column

    def _read_texts(self, flag: int) -> Sequence[str | None]:
        lengths, blob, ends = self._sized_column(flag)
        if blob.isascii():  # byte offsets are also character offsets
            text = blob.decode("ascii")
            texts = [text[start:end] for start, end in pairwise(ends)]
        else:
            texts = [_decoded(blob[start:end]) for start, end in pairwise(ends)]
        return _without_absent(texts, lengths)

    def _sized_column(self, flag: int) -> tuple[Sequence[int] | None, bytes, list[int]]:
        """Return a column's lengths if a value is absent, its joined values, and their offsets."""
        at = self._start(flag)
        lengths = read_column(self._buffer, at, "I", self.count)
        at += self.count * 4
        has_absent = NO_TEXT in lengths
        present: Iterable[int] = lengths
        if has_absent:
            present = [0 if length == NO_TEXT else length for length in lengths]
        ends = list(accumulate(present, initial=0))
        return lengths if has_absent else None, bytes(self._buffer[at : at + ends[-1]]), ends


def _without_absent[AnyStr: (bytes, str)](
    values: list[AnyStr], lengths: Sequence[int] | None
) -> Sequence[AnyStr | None]:
    if lengths is None:
        return values
    return [None if size == NO_TEXT else one for one, size in zip(values, lengths, strict=True)]


def _decoded(text: bytes) -> str:
    try:
        return text.decode()
    except UnicodeDecodeError as error:
        raise InvalidFrame("invalid batch: a string is not valid UTF-8") from error


def _read_properties(block: bytes) -> dict[str, str]:
    if not block:
        return {}
    at, texts = 2, []
    for _ in range(2 * int.from_bytes(block[:2], "little")):
        length = int.from_bytes(block[at : at + 4], "little")
        if at + 4 + length > len(block):
            raise InvalidFrame(
                "invalid batch: a property extends beyond the end of its message's properties block"
            )
        texts.append(_decoded(block[at + 4 : at + 4 + length]))
        at += 4 + length
    if at != len(block):
        raise InvalidFrame(
            "invalid batch: a message's properties do not add up to their declared size"
        )
    return dict(zip(texts[::2], texts[1::2], strict=True))


class _Layout(NamedTuple):
    """Reads the properties of all messages that have the same names and sizes of values."""

    unpack: Callable[[Buffer, int], tuple[bytes, ...]]
    """Returns each value after its frame. An omitted value is empty."""
    frames: tuple[bytes, ...]
    """The bytes before each value: its name, and the lengths of both."""
    wanted: list[bool]
    names: list[str]
    """The names of the wanted values."""


def _layout_of(block: bytes, properties: dict[str, str], omitted: Set[str]) -> _Layout | None:
    """Return the layout of a block with these properties, or None if it has none or repeats one."""
    wanted, form = [name not in omitted for name in properties], "<"
    for number, (name, value) in enumerate(properties.items()):
        frame = len(name.encode()) + (8 if number else 10)  # the first also has the count
        form += f"{frame}s{'' if wanted[number] else '0s'}{len(value.encode())}"
        form += "s" if wanted[number] else "x"
    if not properties or (layout := Struct(form)).size != len(block):
        return None
    names = [*compress(properties, wanted)]
    return _Layout(layout.unpack_from, layout.unpack(block)[::2], wanted, names)
