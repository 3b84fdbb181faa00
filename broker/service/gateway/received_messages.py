"""Converts pulled messages to those of a response, one column of an entry at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby, repeat
from operator import attrgetter
from typing import Any, Final

from broker.service.gateway.values import ReceivedMessage
from magnetar.entry.layout import COLUMNS, Flag
from magnetar.message import Message, ReceivedEntry
from magnetar.message_id import MessageId

MESSAGE_OVERHEAD_BYTES: Final = 128
"""About the size of a received message's ids and times."""
_COLUMNS: Final = {column.flag: column for column in COLUMNS}


def first_that_fit(
    max_bytes: int, messages: Sequence[Message], ack_ids_of: Callable[[ReceivedEntry], list[str]]
) -> list[ReceivedMessage]:
    """Convert the first messages of a pull that fit, and at least one.

    The owner counts stored bytes, which may be far fewer than those of decompressed messages.
    """
    kept: list[ReceivedMessage] = []
    for entry, of_entry in groupby(messages, attrgetter("entry")):
        ack_ids = ack_ids_of(entry)
        overhead_bytes = MESSAGE_OVERHEAD_BYTES + len(ack_ids[0])
        for one in _converted(entry, list(of_entry), ack_ids):
            max_bytes -= overhead_bytes + len(one.payload) + _text_bytes(one)
            if kept and max_bytes < 0:
                return kept
            kept.append(one)
    return kept


def _text_bytes(message: ReceivedMessage) -> int:
    text = f"{message.key or ''}{message.ordering_key or ''}{message.tag or ''}"
    if message.properties or message.schedule_key:
        properties = message.properties
        text = "".join((text, message.schedule_key or "", *properties, *properties.values()))
    return len(text.encode())


def _converted(
    entry: ReceivedEntry, messages: Sequence[Message], ack_ids: Sequence[str]
) -> Iterator[ReceivedMessage]:
    view, indexes = entry.view, entry.indexes
    flags = view.header.flags

    def stored(flag: int) -> Iterable[Any]:
        column = _COLUMNS[flag]
        return view.values(column, indexes) if flags & flag else repeat(column.default)

    def derived(flag: int, name: str, default: object) -> Iterable[Any]:
        return map(attrgetter(name), messages) if flags & flag else repeat(default)

    whole_entry = MessageId(entry.partition, entry.ledger_id, entry.entry_id, -1)
    id_prefix = str(whole_entry).removesuffix("-1")
    fields = zip(
        ack_ids,
        [f"{id_prefix}{index}" for index in indexes],
        view.payloads() if len(indexes) == view.count else map(view.payload, indexes),
        stored(Flag.PARTITION_KEYS),
        stored(Flag.ORDERING_KEYS),
        derived(Flag.PROPERTIES, "properties", {}),
        stored(Flag.TAGS),
        derived(Flag.PROPERTIES, "schedule_key", None),
        derived(Flag.PROVENANCE, "publish_timestamp", view.header.publish_time_ms),
        stored(Flag.EVENT_TIMES),
        repeat(entry.redelivery_count),
        stored(Flag.PRIORITIES),
        map(entry.first_offset.__add__, indexes),
    )
    return map(ReceivedMessage._make, fields)
