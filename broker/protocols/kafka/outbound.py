"""Turns a fetched entry into the batch that a Kafka consumer receives."""

import struct
from collections.abc import Sequence
from typing import Final

from broker.topic.fetching.fetcher import Fetched
from magnetar.entry import EntryView, Flag, kafka
from magnetar.entry.foreign import kafka_part
from magnetar.entry.headers import TAG_PROPERTY, Header, properties_of
from magnetar.entry.layout import NULL_PROPERTY
from magnetar.varint import varint

_START: Final = struct.Struct(">qii")
_NO_EPOCH: Final = -1
_ZSTD: Final = 4
_COMMIT: Final = struct.pack(">hh", 0, 1)
"""The key of a control record: its version and its type."""
_WITH_HEADERS: Final = Flag.PROPERTIES | Flag.HEADERS | Flag.TAGS | Flag.ORDERING_KEYS
_NULL: Final = (NULL_PROPERTY.encode(), b"true")
_SMALL: Final = [varint(number << 1) for number in range(1 << 13)]


def batch_of(
    fetched: Fetched, has_append_times: bool = False, reads_zstd: bool = True
) -> Sequence[bytes | memoryview]:
    """Return the parts of an entry's batch. Raises InvalidFrame if the entry cannot be decoded.

    The batch ends at the entry's last offset, so a consumer passes those that compaction or an
    abort has removed. It therefore needs no list of aborted transactions.
    """
    offsets = fetched.offsets
    if (
        (whole := fetched.whole_batch())
        and (batch := kafka_part(*whole)) is not None
        and (reads_zstd or kafka.header_of(batch).attributes & kafka.COMPRESSION != _ZSTD)
    ):
        # The checksum covers none of the three fields.
        start = _START.pack(offsets.start, len(batch) - kafka.SIZE_FROM, _NO_EPOCH)
        return start, batch[_START.size :]
    if not fetched.entry.present:
        return (marker_at(offsets[-1], fetched.entry.append_time_ms),)
    view, indexes = fetched.messages()
    times_ms = [min(max(view.timestamp_ms(at), -1), kafka.MAX_TIMESTAMP_MS) for at in indexes]
    base_ms = times_ms[0]
    records = [
        _record(view, index, time_ms - base_ms)
        for index, time_ms in zip(indexes, times_ms, strict=True)
    ]
    is_appended = has_append_times and min(times_ms) == max(times_ms)
    header = kafka.BatchHeader(
        base_offset=offsets.start,
        attributes=kafka.LOG_APPEND_TIME * is_appended,
        last_offset_delta=len(offsets) - 1,
        base_timestamp_ms=base_ms,
        max_timestamp_ms=max(times_ms),
        records=len(records),
    )
    return (kafka.encode(header, b"".join(records)),)


def marker_at(offset: int, time_ms: int) -> bytes:
    """Return a batch that only moves a consumer past this offset: the end of an empty transaction.

    A batch without records would not do: kafkajs fetches it forever, and librdkafka does not commit
    its offsets.
    """
    header = kafka.BatchHeader(
        base_offset=offset,
        attributes=kafka.TRANSACTIONAL | kafka.CONTROL,
        base_timestamp_ms=time_ms,
        max_timestamp_ms=time_ms,
        producer_id=0,
        producer_epoch=0,
        records=1,
    )
    return kafka.encode(header, _sized(b"\0\0\0" + _sized(_COMMIT) + _sized(bytes(6)) + b"\0"))


def _record(view: EntryView, index: int, delta_ms: int) -> bytes:
    value = None if view.is_null(index) else view.payload(index)
    headers = _headers(view, index) if view.header.flags & _WITH_HEADERS else []
    if _NULL in headers:  # an older site has passed the message on
        headers.remove(_NULL)
        value = None
    parts = [b"\0", _zigzag(delta_ms), _zigzag(index), _sized(view.partition_key_bytes(index))]
    parts += (_sized(value), _zigzag(len(headers)))
    for header in headers:
        parts += map(_sized, header)
    return _sized(b"".join(parts))


def _headers(view: EntryView, index: int) -> list[Header]:
    """Return the original headers, and what a broker or another protocol has added to them."""
    headers = view.headers(index)
    added = view.properties(index) if view.header.flags & Flag.HEADERS else {}
    if (tag := view.tag(index)) is not None:
        added[TAG_PROPERTY] = tag
    if (ordering_key := view.ordering_key(index)) is not None:
        added[kafka.ORDERING_KEY_HEADER] = ordering_key
    known = properties_of(headers) if added else {}
    return headers + [
        (name.encode(), text.encode()) for name, text in added.items() if known.get(name) != text
    ]


def _zigzag(number: int) -> bytes:
    return _SMALL[number] if 0 <= number < len(_SMALL) else varint(number << 1 ^ number >> 63)


def _sized(value: bytes | None) -> bytes:
    return _zigzag(-1) if value is None else _zigzag(len(value)) + value
