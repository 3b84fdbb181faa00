"""Reads a backlog, and counts the messages that the subscription's filter accepts."""

from dataclasses import replace
from typing import Final

from broker.api.requests import MessagePosition
from broker.selector import MessageFilter
from broker.service.administration.limits import PEEK_READ_BYTES
from broker.service.administration.messages.stored_messages import check_ledger_of
from broker.topic.forwarding.copies import view_of
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from ledger.position import Position
from magnetar.admin.backlog_values import BacklogAnalysis
from magnetar.entry import indexes_of
from magnetar.ids import EntryId, LedgerId
from magnetar.message_id import MessageId
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName

MAX_ENTRIES: Final = 10_000
MAX_BYTES: Final = 64 << 20
MAX_FILTERED_MESSAGES: Final = 100_000
READ_ENTRIES: Final = 250
MESSAGES_PER_TURN: Final = 50


async def analyze_backlog(
    topic: Topic, subscription: Subscription, start: MessagePosition | None
) -> BacklogAnalysis:
    """Count from the entry of `start` on, until the backlog ends or a limit is reached."""
    after = await topic.log.before_ordinal(subscription.cursor.floor)
    if start is not None:
        check_ledger_of(topic, start)
        after = max(after, Position(LedgerId(start.ledger_id), EntryId(max(start.entry_id, 0) - 1)))
    partition = TopicName.parse(topic.name).partition
    wanted = subscription.filter.compiled()
    found = BacklogAnalysis()
    entries_left = MAX_ENTRIES
    bytes_left = MAX_BYTES
    while entries := await topic.log.read(after, READ_ENTRIES, PEEK_READ_BYTES):
        for entry in entries:
            has_filtered_enough = wanted is not None and found.messages >= MAX_FILTERED_MESSAGES
            if entries_left <= 0 or bytes_left <= 0 or has_filtered_enough:
                return replace(
                    found, last_id=MessageId(partition, after.ledger_id, after.entry_id, -1)
                )
            entries_left -= 1
            bytes_left -= len(entry.body)
            after = entry.position
            if mask := entry.present & ~subscription.cursor.mask(entry.first_ordinal, entry.count):
                accepted = await _count_accepted(entry, mask, wanted)
                entry_id = MessageId(partition, entry.ledger_id, entry.entry_id, -1)
                found = BacklogAnalysis(
                    entries=found.entries + 1,
                    messages=found.messages + mask.bit_count(),
                    accepted_entries=found.accepted_entries + bool(accepted),
                    accepted_messages=found.accepted_messages + accepted,
                    first_id=found.first_id or entry_id,
                    last_id=entry_id,
                )
        await yield_to_loop()
    return replace(found, is_complete=True, scheduled_messages=topic.scheduled_for(subscription))


async def _count_accepted(entry: StoredEntry, mask: int, wanted: MessageFilter | None) -> int:
    if wanted is None:
        return mask.bit_count()
    view = view_of(entry)
    accepted = 0
    for number, index in enumerate(indexes_of(mask)):
        if number % MESSAGES_PER_TURN == 0:
            await yield_to_loop()
        accepted += wanted.wants(view, index)
    return accepted
