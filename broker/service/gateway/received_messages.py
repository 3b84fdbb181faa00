"""Converts pulled messages to those of a response, one column of an entry at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby, repeat
from operator import attrgetter
from typing import Any, Final

from broker.service.gateway.values import ReceivedMessage
from magnetar.entry.layout import Flag
from magnetar.message import Message, ReceivedEntry
from magnetar.message_id import MessageId

MESSAGE_OVERHEAD_BYTES: Final = 128
"""About the size of a received message's ids and times."""
_TEXTS: Final = Flag.PARTITION_KEYS | Flag.ORDERING_KEYS | Flag.TAGS | Flag.PROPERTIES


def first_that_fit(
    max_bytes: int, messages: Sequence[Message], ack_ids_of: Callable[[ReceivedEntry], list[str]]
) -> list[ReceivedMessage]:
    """Convert the first messages of a pull that fit, and at least one.

    The owner counts stored bytes, which may be far fewer than those of decompressed messages.
    """
    kept: list[ReceivedMessage] = []
    for entry, of_entry in groupby(messages, attrgetter("entry")):
        has_texts = entry.view.header.flags & _TEXTS
        for one in _converted(entry, list(of_entry), ack_ids_of(entry)):
            max_bytes -= MESSAGE_OVERHEAD_BYTES + len(one.ack_id) + len(one.payload)
            if has_texts:
                max_bytes -= _text_bytes(one)
            if kept and max_bytes < 0:
                return kept
            kept.append(one)
    return kept


def _text_bytes(message: ReceivedMessage) -> int:
    texts = message.key, message.ordering_key, message.tag, message.schedule_key
    properties = message.properties
    return len("".join((*filter(None, texts), *properties, *properties.values())).encode())


def _converted(
    entry: ReceivedEntry, messages: Sequence[Message], ack_ids: Sequence[str]
) -> Iterator[ReceivedMessage]:
    header, indexes = entry.view.header, entry.indexes

    def column(flag: int, name: str, default: object = None) -> Iterable[Any]:
        return map(attrgetter(name), messages) if header.flags & flag else repeat(default)

    whole_entry = MessageId(entry.partition, entry.ledger_id, entry.entry_id, -1)
    id_prefix = str(whole_entry).removesuffix("-1")
    return map(
        ReceivedMessage,
        ack_ids,
        [f"{id_prefix}{index}" for index in indexes],
        map(entry.view.payload, indexes),
        column(Flag.PARTITION_KEYS, "partition_key"),
        column(Flag.ORDERING_KEYS, "ordering_key"),
        column(Flag.PROPERTIES, "properties", {}),
        column(Flag.TAGS, "tag"),
        column(Flag.PROPERTIES, "schedule_key"),
        column(Flag.PROVENANCE, "publish_timestamp", header.publish_time_ms),
        column(Flag.EVENT_TIMES, "event_timestamp", 0),
        repeat(entry.redelivery_count),
        column(Flag.PRIORITIES, "priority", 0),
        map(entry.first_offset.__add__, indexes),
    )
