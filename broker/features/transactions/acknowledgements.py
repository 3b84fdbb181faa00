"""Checks the acknowledgements of a transaction for conflicts, and makes their records (X6)."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import batched
from typing import Final

from broker.api.requests import MessagePosition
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
    span = subscription.pending.span_of(key)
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
            if mask & subscription.view.exhausted_mask(one[:2]):
                raise _conflict(subscription, one[:2], "it is becoming a dead letter")
            wanted[first] = one._replace(mask=mask | (wanted[first].mask if first in wanted else 0))
    if cumulative:  # `reserve` needs its entry
        wanted.setdefault(cumulative.first_ordinal, cumulative)
    entries, transaction_id = tuple(wanted.values()), transaction.info.transaction_id
    floor = cumulative.first_ordinal + cumulative.mask.bit_length() if cumulative else 0
    return [
        AcknowledgementsPending(transaction_id, cursor, some, floor)
        for some in batched(entries, ENTRIES_PER_RECORD, strict=False)
    ]


def _overtaken_by(subscription: Subscription, last: PendingEntry, abort_epoch: int) -> Ranges:
    if (found := subscription.pending.overtaken_by(last, abort_epoch)) is None:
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
    yield from subscription.pending.tracked_before(begin)
    earlier = full_mask(last.mask.bit_length()) & ~subscription.cursor.mask(begin, last.messages)
    yield last._replace(mask=last.mask | earlier)


def _conflict(subscription: Subscription, key: Sequence[int], why: str) -> TransactionConflict:
    return TransactionConflict(
        f"cannot acknowledge message {key[0]}:{key[1]} of {subscription.topic_name} for"
        f" {subscription.name!r}: {why}; abort the transaction"
    )
