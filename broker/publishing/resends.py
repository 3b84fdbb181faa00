"""Answers batches that a producer sends again."""

from __future__ import annotations

from broker.conversation import Receipt
from broker.publishing.producer_session import ProducerSession
from broker.state.deduplication import BatchInFlight, Source
from magnetar.entry import EntryHeader, EntryView
from magnetar.errors import SequenceOverlap
from magnetar.runtime.network import Buffer


def settle_if_known(
    session: ProducerSession, receipt: Receipt, source: Source, batch: Buffer, header: EntryHeader
) -> bool:
    """Settle the receipt of a duplicate batch, now or later, and return True. Raises
    InvalidArgument if the batch was rejected before and later ones were stored."""
    first, last = header.first_sequence_id, header.last_sequence_id
    if first > source.last_pushed:
        return False
    ids = None
    if last - first + 1 != header.count:
        view = EntryView(batch, verify=False)
        ids = [view.sequence_id(index) for index in range(view.count)]
    try:
        known = source.check(first, last, ids)
    except SequenceOverlap as error:
        session.barred = True
        overlap = error
        if source.in_flight:
            # Answer only when the overlap is durable, since the producer then drops that part.
            source.in_flight[-1].waiting.append(
                lambda _place: session.settle(receipt, error=overlap)
            )
        else:
            session.settle(receipt, error=overlap)
        return True
    if known is None:
        return False
    if isinstance(known, BatchInFlight):
        known.waiting.append(
            lambda place: session.settle(receipt, place.ledger_id, place.entry_id)
        )
    else:
        session.settle(receipt, known.ledger_id, known.entry_id)
    return True
