"""Answers duplicate batches with the message ids under which they were first stored."""

from __future__ import annotations

from broker.api.requests import Receipt
from broker.topic.publishing.producer_session import ProducerSession
from broker.topic.state.deduplication import Source
from broker.topic.state.state_records import StoredBatch
from magnetar.entry import EntryHeader, EntryView, Flag
from magnetar.errors import SequenceOverlap
from magnetar.runtime.network import Buffer


def settle_if_known(
    session: ProducerSession, receipt: Receipt, source: Source, batch: Buffer, header: EntryHeader
) -> bool:
    """Return whether the batch is a duplicate, and if so complete its receipt.

    If the original batch is still being written, the receipt waits for that write. Raises
    InvalidArgument if this batch was rejected earlier and the producer's later batches are already
    stored.
    """
    first, last = header.first_sequence_id, header.last_sequence_id
    if first > source.last_pushed or not header.deduplicated:
        return False
    ids = None
    if last - first + 1 != header.count and not header.flags & Flag.FOREIGN:
        view = EntryView(batch, verify=False)
        ids = [view.sequence_id(index) for index in range(view.count)]
    try:
        known = source.check(first, last, ids)
    except SequenceOverlap as error:
        session.bar(receipt)
        overlap = error
        if source.in_flight:
            # Respond only when the overlap is durable, since the producer then drops that part.
            source.in_flight[-1].waiting.append(
                lambda _place: _settle(session, receipt, source, header, overlap)
            )
        else:
            _settle(session, receipt, source, header, overlap)
        return True
    if known is None:
        return False
    if isinstance(known, StoredBatch):
        _settle(session, receipt, source, header)
    else:
        known.waiting.append(lambda _place: _settle(session, receipt, source, header))
    return True


def _settle(
    session: ProducerSession,
    receipt: Receipt,
    source: Source,
    header: EntryHeader,
    overlap: SequenceOverlap | None = None,
) -> None:
    """Complete the receipt of a duplicate batch with the message ids of the original batch.

    A client derives each message id from the entry id in the receipt and the message's index in the
    batch. This works only if each message has the same index in the resent batch and the stored
    batch. Otherwise the receipt lists the stored entries in `parts`.
    """
    stored = source.overlapping(header.first_sequence_id, header.last_sequence_id)
    if overlap is None and len(stored) == 1 and _same_indexes(stored[0], header):
        session.settle(receipt, stored[0].ledger_id, stored[0].entry_id)
        return
    receipt.parts = tuple(
        (one.first_sequence_id, one.count, one.ledger_id, one.entry_id)
        for one in stored
        if one.count == one.last_sequence_id - one.first_sequence_id + 1
    )
    session.settle(receipt, error=overlap)


def _same_indexes(stored: StoredBatch, header: EntryHeader) -> bool:
    """Return whether each resent message has the same index as in the stored batch.

    This holds if the resent batch equals the stored batch, or is a prefix of it without gaps in the
    sequence ids.
    """
    first, last = header.first_sequence_id, header.last_sequence_id
    if first != stored.first_sequence_id or last > stored.last_sequence_id:
        return False
    return last - first + 1 == header.count or (
        last == stored.last_sequence_id and stored.count in (0, header.count)
    )
