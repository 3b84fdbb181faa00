"""Keeps the acknowledgements of transactions pending, and then applies or releases them (X6).

A pending message stays with its consumer. If it comes back, for example because the consumer has
left, it waits for the outcome instead of being redelivered.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from broker.api.requests import MessagePosition
from broker.topic.dispatch.waiting import Wait
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.state.cursor import full_mask
from broker.topic.state.transaction_records import AcknowledgementsPending, CursorId, PendingEntry
from broker.topic.state.transaction_state import OpenTransaction, Ranges
from broker.topic.subscriptions.subscription import Subscription
from magnetar.errors import InvalidArgument, TransactionConflict

ENTRIES_PER_RECORD: Final = 500


def cursor_id(subscription: Subscription) -> CursorId:
    """Return an id of the subscription that changes with a seek or a new creation."""
    return CursorId(subscription.name, subscription.created_ms, subscription.epoch)


async def entry_of(
    log: TopicLog,
    subscription: Subscription,
    position: MessagePosition,
    *,
    is_cumulative: bool = False,
) -> PendingEntry:
    """Return the messages at a position. Raises InvalidArgument or TransactionConflict."""
    key = position.ledger_id, position.entry_id
    span = subscription.dispatcher.outcomes.span_of(key)
    if span is None or position.append_time_ms:
        entry = await subscription.acknowledging.entry_of(position)
        if entry is None:
            raise _conflict(subscription, key, "it is already acknowledged and deleted")
        if entry.first_ordinal >= log.stable_ordinal:
            raise InvalidArgument(f"message {key[0]}:{key[1]} has not been delivered yet")
        span = entry.first_ordinal, entry.count
    if position.epoch is not None and position.epoch < subscription.epoch:
        raise _conflict(subscription, key, "it was delivered before a seek")
    mask_of = position.cumulative_mask_of if is_cumulative else position.mask_of
    if not (mask := mask_of(span[1])):
        raise InvalidArgument(
            f"a transaction cannot acknowledge a part of the encrypted batch {key[0]}:{key[1]};"
            " send encrypted messages without batching"
        )
    return PendingEntry(*key, *span, mask)


def records_for(
    transaction: OpenTransaction,
    subscription: Subscription,
    individual: Sequence[PendingEntry],
    cumulative: PendingEntry | None,
    abort_epoch: int,
) -> list[AcknowledgementsPending]:
    """Return the records for acknowledgements that the transaction does not have yet.

    Raises TransactionConflict.
    """
    cursor, counts = cursor_id(subscription), subscription.counts
    own = transaction.acknowledged.get(cursor, {})
    has_floor = counts.pending_below and any(
        one.floor and one.cursor == cursor for one in transaction.acknowledgements
    )
    wanted: dict[int, PendingEntry] = {}
    if cumulative:  # only the last of its messages must be unacknowledged
        done = subscription.cursor.mask(cumulative.first_ordinal, cumulative.messages)
        last = 1 << cumulative.mask.bit_length() - 1
        cumulative = cumulative._replace(mask=cumulative.mask & ~done | last)
    covered = [*_covered_by(subscription, cumulative, own)] if cumulative else []
    if cumulative and (aborted := _overtaken_by(subscription, cumulative, abort_epoch)):
        covered = [
            x._replace(mask=x.mask & ~aborted.mask(x.first_ordinal, x.messages)) for x in covered
        ]
        cumulative = None
    for one in (*individual, *covered):
        first = one.first_ordinal
        if mask := one.mask & ~own.get(first, 0):
            if mask & (counts.pending.get(first, 0) if has_floor else counts.pending_in(first)):
                raise _conflict(subscription, one[:2], "another transaction acknowledges it")
            if mask & subscription.cursor.mask(first, one.messages):
                raise _conflict(subscription, one[:2], "it is already acknowledged")
            if mask & _dead_letters(subscription, one):
                raise _conflict(subscription, one[:2], "it is becoming a dead letter")
            wanted[first] = one._replace(mask=mask | (wanted[first].mask if first in wanted else 0))
    if cumulative:  # `reserve` needs its entry
        wanted.setdefault(cumulative.first_ordinal, cumulative)
    entries, transaction_id = tuple(wanted.values()), transaction.info.transaction_id
    floor = cumulative.first_ordinal + cumulative.mask.bit_length() if cumulative else 0
    return [
        AcknowledgementsPending(
            transaction_id, cursor, entries[at : at + ENTRIES_PER_RECORD], floor
        )
        for at in range(0, len(entries), ENTRIES_PER_RECORD)
    ]


def _overtaken_by(subscription: Subscription, last: PendingEntry, abort_epoch: int) -> Ranges:
    """Return the aborted messages that a cumulative acknowledgement must leave out (X8).

    Raises TransactionConflict if the application may have received them again, because to leave
    them out would then repeat their results.
    """
    ordinal = last.first_ordinal + last.mask.bit_length() - 1
    found = subscription.aborts.overtaken_by(ordinal, abort_epoch)
    if found and (
        subscription.positioning.rewind_older_sdk()
        or not subscription.aborts.was_sent_before(last, found)
    ):
        why = "it may have overtaken the messages of an aborted transaction"
        raise _conflict(subscription, last[:2], why)
    return found


def _covered_by(
    subscription: Subscription, last: PendingEntry, own: Mapping[int, int]
) -> Iterator[PendingEntry]:
    """Yield the entries before `last` that dispatch tracks, and then `last` from its start."""
    begin = last.first_ordinal
    for first, mask in subscription.counts.pending.items():
        if first < begin and mask & ~own.get(first, 0):
            why = "another transaction acknowledges an earlier message"
            raise _conflict(subscription, last[:2], why)
    yield from _tracked_before(subscription, begin)
    earlier = full_mask(last.mask.bit_length()) & ~subscription.cursor.mask(begin, last.messages)
    yield last._replace(mask=last.mask | earlier)


def _tracked_before(subscription: Subscription, end: int) -> Iterator[PendingEntry]:
    dispatcher = subscription.dispatcher
    for key in dict.fromkeys([*dispatcher.in_flight.entries, *dispatcher.waiting.entries]):
        if (span := dispatcher.outcomes.span_of(key)) is not None and span[0] < end:
            yield PendingEntry(*key, *span, dispatcher.outcomes.tracked_mask(key))


def _dead_letters(subscription: Subscription, entry: PendingEntry) -> int:
    waiting = subscription.dispatcher.waiting.get((entry.ledger_id, entry.entry_id))
    return sum(one.mask for one in waiting.parts if one.wait is Wait.DEAD_LETTER) if waiting else 0


def _conflict(subscription: Subscription, key: Sequence[int], why: str) -> TransactionConflict:
    return TransactionConflict(
        f"cannot acknowledge message {key[0]}:{key[1]} of {subscription.topic_name} for"
        f" {subscription.name!r}: {why}; abort the transaction"
    )


def reserve(subscription: Subscription, record: AcknowledgementsPending) -> None:
    """Mark a record's messages as pending, so that no other transaction can acknowledge them."""
    counts, pending = subscription.counts, subscription.counts.pending
    for one in record.entries:
        pending[one.first_ordinal] = pending.get(one.first_ordinal, 0) | one.mask
        if one.first_ordinal < record.floor:
            counts.pending_below = max(counts.pending_below, one.first_ordinal)


def apply(subscription: Subscription, record: AcknowledgementsPending) -> None:
    """Acknowledge the messages of a committed transaction's record."""
    for one in record.entries:
        subscription.acknowledge_skipped(StoredEntry(*one[:4], 0, b""), one.mask)
    subscription.acknowledge_below(record.floor)
    subscription.acknowledging.committed()
    subscription.wake()


def protect(subscription: Subscription, records: Sequence[AcknowledgementsPending]) -> None:
    """Store which messages an aborted transaction had acknowledged (X8).

    Call this before the outcome is written, so that the next owner has both.
    """
    entries = (one for record in records for one in record.entries)
    subscription.aborts.protect(entries, max(one.floor for one in records))


def release(subscription: Subscription, records: Sequence[AcknowledgementsPending]) -> None:
    """End a transaction's reservations, and redeliver the messages unless they are acknowledged."""
    counts, pending = subscription.counts, subscription.counts.pending
    floor = max(one.floor for one in records)
    below = counts.pending_below if floor else 0
    counts.pending_below -= below
    entries = []
    for one in (one for record in records for one in record.entries):
        if others := pending.pop(one.first_ordinal, 0) & ~one.mask:
            pending[one.first_ordinal] = others
        if mask := one.mask & ~subscription.cursor.mask(one.first_ordinal, one.messages):
            entries.append(one._replace(mask=mask))
    entries += _tracked_before(subscription, below) if below else ()
    if entries or subscription.cursor.floor < floor:
        subscription.redelivering.release_pending(entries, floor)
