"""The one object that stands for a producer's batch, from its arrival to its receipt."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from broker.api.requests import Receipt
from ledger.append import OnAppendedMany
from ledger.position import Position
from magnetar.entry import EntryHeader, Flag

if TYPE_CHECKING:
    from broker.topic.publishing.producer import Producer


class Batch(Receipt):
    """A receipt that is also the log's `PendingEntry` and its source's `BatchInFlight`.

    `body` is what the producer sent, and from the append on, the whole entry. It is emptied as
    soon as it is not needed, because a receipt can wait long for its client.
    """

    __slots__ = (
        "append_time_ms",
        "began_s",
        "body",
        "first",
        "header",
        "is_plain",
        "last",
        "on_done",
        "session",
        "size_bytes",
        "transaction_id",
        "waiting",
    )
    append_time_ms: int
    began_s: float
    on_done: OnAppendedMany
    size_bytes: int

    def __init__(
        self, session: Producer, body: bytes, header: EntryHeader, request: object
    ) -> None:
        self.session = session
        self.body = body
        self.header = header
        self.request = request
        self.first_sequence_id = header.first_sequence_id
        self.count = header.count
        if header.flags & Flag.NO_DEDUPLICATION:
            self.first = self.last = -1
        else:
            self.first = header.first_sequence_id
            self.last = header.last_sequence_id
        self.transaction_id = self.ledger_id = 0
        self.entry_id = self.first_ordinal = -1
        self.error = None
        self.settled = self.scheduled = self.is_plain = False
        self.request_id = ""
        self.parts = self.repeats = ()
        self.waiting: list[Callable[[Position], None]] = []
