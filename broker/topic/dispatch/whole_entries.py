"""Sends consecutive new entries to one consumer together, if none needs a decision of its own."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Final

from broker.api.requests import WholeDelivery
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.sender import NO_BOUND, Sender
from broker.topic.log.filtered_log import ENTRY_COST_BYTES
from broker.topic.log.stored_entry import StoredEntry
from magnetar.entry import Formats

MAX_MESSAGES: Final = 4_096
"""This bounds the part of the cursor that one call reads."""


def send_whole_entries(sender: Sender, consumer: ConsumerSession, capacity: int) -> bool:
    """Send the log's next entries to the consumer that the picker has just returned.

    They end before the first one that is not in memory, does not fit as a whole, or has a message
    that is acknowledged, can expire or has failed before. Return False if that is the next entry.
    `capacity` is the number of messages that the subscription's limits allow.
    """
    upcoming = iter(sender.reader.upcoming())
    first = next(upcoming, None)
    if first is None or not first.is_plain():
        return False
    if sender.throttle.queues or sender.host.expiry.applies_to_all:
        return False
    entries = _fitting(sender, consumer, capacity, first.first_ordinal, chain([first], upcoming))
    if not entries:
        return False
    sender.reader.skip(entries)
    sender.chunk_tracker.read_until_ms = entries[-1].append_time_ms
    messages = entries[-1].end_ordinal - entries[0].first_ordinal
    size_bytes = sum([len(entry.body) for entry in entries])
    if sender.tracked:
        sender.in_flight.add_whole(entries, consumer)
    sender.budget -= size_bytes + len(entries) * ENTRY_COST_BYTES
    sender.count_sent(consumer, messages, size_bytes, first_sent=entries)
    epoch = sender.host.epoch
    deliveries = [
        WholeDelivery(entry.ledger_id, entry.entry_id, entry.body, b"", 0, epoch)
        for entry in entries
    ]
    consumer.offer(deliveries, size_bytes)
    sender.picker.served(consumer)
    return True


def _fitting(
    sender: Sender,
    consumer: ConsumerSession,
    capacity: int,
    ordinal: int,
    upcoming: Iterable[StoredEntry],
) -> list[StoredEntry]:
    """Return the first of the upcoming entries, which begin at `ordinal`, that can be sent."""
    max_entries = 1 if consumer.is_pulled else sender.step_entries
    if sender.tracked:
        max_entries = min(max_entries, sender.free_entries)
        if sender.step_entries != NO_BOUND:  # a new consumer may be much slower than the others
            finished = consumer.delivered_messages - consumer.unacknowledged
            max_entries = min(max_entries, max(finished, 1))
    free_messages = min(
        capacity, sender.consumer_capacity(consumer), consumer.permits, sender.step, MAX_MESSAGES
    )
    free_bytes = min(sender.budget, consumer.free_bytes(sender.limits.consumer_backlog_bytes))
    counts = sender.host.counts
    has_counts = counts.has_any
    may_convert = consumer.entry_formats != Formats.ALL
    entries: list[StoredEntry] = []
    acknowledged = sender.host.cursor.mask(ordinal, free_messages) | 1 << free_messages
    end = ordinal + (acknowledged & -acknowledged).bit_length() - 1
    for entry in upcoming:
        if entry.first_ordinal != ordinal or (ordinal := ordinal + entry.count) > end:
            break
        if len(entries) >= max_entries or free_bytes <= 0 or not entry.is_plain():
            break
        if (has_counts and entry.first_ordinal in counts) or (may_convert and entry.is_extended):
            break
        entries.append(entry)
        free_bytes -= len(entry.body)
    return entries
