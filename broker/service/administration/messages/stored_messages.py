"""Reads stored messages without consuming them: by id, or from a subscription's backlog."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from broker.api.requests import MessagePosition
from broker.service.administration.limits import (
    PAYLOAD_BYTES,
    PEEK_BYTES,
    PEEK_ENTRIES,
    PEEK_READ_BYTES,
)
from broker.topic.forwarding.copies import view_of
from broker.topic.log.compacted_log import CompactedLog
from broker.topic.log.stored_entry import AbortedEntry, StoredEntry
from broker.topic.schedule.runs.due import Due
from broker.topic.state.cursor import full_mask
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from ledger.position import Position
from magnetar.admin.topic_values import PeekedMessages, StoredMessage
from magnetar.entry import EntryView, SchedulePlace, indexes_of
from magnetar.errors import InvalidArgument, MessageNotFound
from magnetar.ids import EntryId, LedgerId
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName


def message_of(
    entry: StoredEntry,
    view: EntryView,
    index: int,
    topic: TopicName,
    redelivery_count: int = 0,
    max_data_bytes: int = PAYLOAD_BYTES,
) -> StoredMessage:
    """Decode one message of an entry. Raises InvalidFrame if the entry is malformed."""
    message_id = MessageId(topic.partition, entry.ledger_id, entry.entry_id, index)
    place = view.origin(index).scheduled
    return _decoded(
        view=view,
        index=index,
        topic=topic,
        message_id=message_id,
        place=place,
        max_data_bytes=max_data_bytes,
        append_time_ms=entry.append_time_ms,
        redelivery_count=redelivery_count,
        offset=entry.first_ordinal + index,
    )


def delayed_message_of(
    due: Due, due_ms: int, topic: TopicName, max_data_bytes: int = PAYLOAD_BYTES
) -> StoredMessage:
    """Decode a delayed message that is not due yet, and so has no position in the log."""
    message_id = MessageId(topic.partition, -1, -1, -1)
    message = _decoded(due.view, due.batch_index, topic, message_id, due.name, max_data_bytes)
    return replace(message, deliver_at_ms=due_ms)


def _decoded(
    view: EntryView,
    index: int,
    topic: TopicName,
    message_id: MessageId,
    place: SchedulePlace | None,
    max_data_bytes: int,
    append_time_ms: int = 0,
    redelivery_count: int = 0,
    offset: int | None = None,
) -> StoredMessage:
    payload, origin, version = view.payload(index), view.origin(index), view.schema_version(index)
    return StoredMessage(
        message_id=message_id,
        data=payload[:max_data_bytes],
        data_bytes=len(payload),
        topic_name=topic.full,
        properties=view.properties(index),
        partition_key=view.partition_key(index),
        ordering_key=view.ordering_key(index),
        tag=view.tag(index),
        producer_name=origin.producer_name,
        sequence_id=origin.sequence_id,
        publish_timestamp=origin.publish_time_ms,
        event_timestamp=view.event_time_ms(index),
        append_timestamp=append_time_ms,
        redelivery_count=redelivery_count,
        scheduled_id=None if place is None else ScheduledId(topic.partition, *place),
        schema_version=None if version < 0 else version,
        is_null=view.is_null(index),
        offset=offset,
    )


def check_ledger_of(topic: Topic, position: MessagePosition) -> None:
    """Raise InvalidArgument if the position is in a ledger that never belonged to this topic.

    The check accepts any ledger that might be an old, already deleted ledger of the topic.
    """
    ledger_id, log = position.ledger_id, topic.log
    deleted = log.was_trimmed(ledger_id) and log.managed.record.trimmed_ledgers > 0
    if ledger_id < 0 or not (log.has_ledger(ledger_id) or deleted):
        raise InvalidArgument(
            f"message id {ledger_id}:{position.entry_id} is not a message of {topic.name}"
        )


def index_in(entry: StoredEntry, position: MessagePosition) -> int:
    """Return the index of the stored message. An encrypted batch is stored as one."""
    return 0 if entry.has_encrypted_message(position.batch_index) else max(position.batch_index, 0)


async def message_at(topic: Topic, position: MessagePosition) -> StoredMessage:
    """Return the message at a position. Without a batch index, return the entry's first message.

    Raises MessageNotFound if the message was deleted or never existed, or InvalidArgument if the
    ledger does not belong to this topic.
    """
    entry = await entry_of(topic, position)
    index = index_in(entry, position)
    _refuse_deleted(topic, entry.first_ordinal + index)
    view = entry.view() if entry.picked else view_of(entry)
    return message_of(entry, view, index, TopicName.parse(topic.name))


def _refuse_deleted(topic: Topic, offset: int) -> None:
    if offset < (start := topic.log.offsets.start):
        raise MessageNotFound(
            f"the message at offset {offset} of {topic.name} was deleted; the topic starts at"
            f" offset {start}"
        )


async def first_from(topic: Topic, time_ms: int) -> MessagePosition | None:
    """Return the position of the first message that was stored at or after a time, if any."""
    log = topic.log
    start = log.offsets.start
    after = await log.before_time(time_ms)
    if start:
        after = max(after, await log.before_ordinal(start))
    for entry in (await log.read(after, 1, 1))[:1]:
        return MessagePosition(entry.ledger_id, entry.entry_id, max(start - entry.first_ordinal, 0))
    return None


async def position_at(topic: Topic, offset: int) -> MessagePosition:
    """Return the position of an offset. Raises MessageNotFound, which names the nearest one."""
    log = topic.log
    end = log.end_ordinal
    if offset >= end:
        raise MessageNotFound(
            f"{topic.name} has no offset {offset} yet; its next message gets offset {end}"
        )
    _refuse_deleted(topic, offset)
    entry = await log.next_stored(await log.before_ordinal(offset))
    run = log.compacted_run
    if run is not None and offset < min(run.horizon, end if entry is None else entry.first_ordinal):
        # The latest values outlive their ledgers.
        compacted = CompactedLog(log)
        kept = await compacted.next_readable(await compacted.before_ordinal(offset))
        if kept is not None and (entry is None or kept.first_ordinal < entry.first_ordinal):
            entry = kept
    if entry is None or offset < entry.first_ordinal:
        remedy = (
            "it has no later message"
            if entry is None
            else f"the next stored offset is {entry.first_ordinal}"
        )
        raise MessageNotFound(f"{topic.name} no longer stores offset {offset}; {remedy}")
    return MessagePosition(entry.ledger_id, entry.entry_id, offset - entry.first_ordinal)


async def entry_of(topic: Topic, position: MessagePosition) -> StoredEntry:
    """Return the entry that holds a message. Raises the same errors as `message_at`."""
    log, name = topic.log, TopicName.parse(topic.name)
    shown = f"{position.ledger_id}:{position.entry_id}"
    check_ledger_of(topic, position)
    try:
        if log.was_trimmed(position.ledger_id):
            entry = await CompactedLog(log).compacted_entry(position)
        else:
            entry = await log.entry_at(position.ledger_id, position.entry_id)
        if entry is None:
            raise MessageNotFound(f"message {shown} of {name.full} was deleted or never existed")
        if isinstance(entry, AbortedEntry) or entry.first_ordinal >= log.stable_ordinal:
            raise InvalidArgument("it is aborted, or waits for the end of a transaction")
        index = index_in(entry, position)
        if index >= entry.count:
            raise InvalidArgument(
                f"batch index {index} is out of range: entry {shown} has {entry.count} messages"
            )
        if entry.removed >> index & 1:
            raise InvalidArgument("compaction has removed it")
    except InvalidArgument as error:
        raise MessageNotFound(f"{name.full} has no message {shown}: {error}") from None
    return entry


async def peek(
    subscription: Subscription,
    topic: Topic,
    max_messages: int,
    start: MessagePosition | None = None,
) -> PeekedMessages:
    """Return the next unacknowledged messages after `start` that match the subscription's filter.

    If a read limit ends the search early, the result's `stopped_at` says where to continue.
    """
    found: list[StoredMessage] = []
    read: Sequence[StoredEntry] = ()
    size_bytes = entries = 0
    after = await topic.log.before_ordinal(subscription.cursor.floor)
    if start is not None:
        check_ledger_of(topic, start)
        entry_id = start.entry_id if start.batch_index < 0 else start.entry_id - 1
        after = max(after, Position(LedgerId(start.ledger_id), EntryId(max(entry_id, -1))))
    while len(found) < max_messages and entries < PEEK_ENTRIES:
        read = await topic.log.read_stable(
            after, min(max_messages, PEEK_ENTRIES - entries), PEEK_READ_BYTES
        )
        if not read:
            break
        for entry in read:
            entries += 1
            for message in _wanted_of(entry, subscription, topic, start):
                size_bytes += size_of(message)
                if found and size_bytes > PEEK_BYTES:
                    return PeekedMessages(found, [found[-1].message_id])
                found.append(message)
                if len(found) == max_messages:
                    return PeekedMessages(found)
        after = read[-1].position
    if not read or after >= topic.log.last_position:
        return PeekedMessages(found)
    return PeekedMessages(found, [_last_of(read[-1], topic)])


def _last_of(entry: StoredEntry, topic: Topic) -> MessageId:
    partition = TopicName.parse(topic.name).partition
    return MessageId(partition, entry.ledger_id, entry.entry_id, entry.count - 1)


def size_of(message: StoredMessage) -> int:
    """Estimate the size of a message in a response, counting its variable-length fields."""
    properties = sum(len(name) + len(text) for name, text in message.properties.items())
    keys = len(message.partition_key or "") + len(message.ordering_key or "")
    decoded = len(message.decoded or "") + len(message.decoded_key or "")
    return len(message.data) + properties + keys + len(message.tag or "") + decoded


def _wanted_of(
    entry: StoredEntry, subscription: Subscription, topic: Topic, start: MessagePosition | None
) -> Iterator[StoredMessage]:
    mask = entry.present
    if start is not None and (start.ledger_id, start.entry_id) == (entry.ledger_id, entry.entry_id):
        mask &= ~full_mask(min(start.batch_index + 1, entry.count))
    mask &= ~subscription.cursor.mask(entry.first_ordinal, entry.count)
    if not mask:
        return
    view, name = view_of(entry), TopicName.parse(topic.name)
    wanted = subscription.filter.compiled()
    for part, history in subscription.counts.split(entry.first_ordinal, mask):
        for index in indexes_of(part):
            if wanted is None or wanted.wants(view, index):
                yield message_of(entry, view, index, name, history.count)
