"""The transactions and transactional ids that the topic of a coordinator stores."""

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Final

from cachetools import FIFOCache

from broker.api.transactions import NO_PRODUCER, Status, TransactionInfo
from broker.features.transactions.api import Use
from broker.features.transactions.records import (
    CoordinatorRecord,
    OutcomesStored,
    ParticipantsAdded,
    ProducerStored,
    TransactionBegun,
    TransactionDecided,
    TransactionFinished,
    UseAdded,
)

OUTCOMES_PER_RECORD: Final = 5_000
TOPICS_PER_RECORD: Final = 500
RECENT_OUTCOMES: Final = 1_000


@dataclass(slots=True)
class Unfinished:
    """A transaction that is open, or whose decision some participant may lack."""

    info: TransactionInfo
    participants: dict[str, None] = field(default_factory=dict)
    status: Status = Status.OPEN
    uses: dict[Use, None] = field(default_factory=dict)
    is_durable: bool = False
    """Whether this owner has seen a write succeed after the transaction's beginning."""


class TransactionStore:
    """The result of all records that were written so far, including those not yet durable."""

    __slots__ = ("_recent", "by_transactional_id", "outcomes", "producers", "time_ms", "unfinished")

    def __init__(self) -> None:
        self.unfinished: dict[int, Unfinished] = {}
        self.by_transactional_id: dict[str, Unfinished] = {}
        self.outcomes: OrderedDict[int, Status] = OrderedDict()
        """The finished transactions without a transactional id, oldest first."""
        self._recent = FIFOCache[int, tuple[Status, set[str]]](RECENT_OUTCOMES)
        """The last finished ones and their tenants, for operators. A snapshot omits them."""
        self.producers: dict[str, ProducerStored] = {}
        self.time_ms = 0
        """The latest time of a transaction's beginning or of a producer's use."""

    def apply(self, record: CoordinatorRecord) -> None:
        match record:
            case TransactionBegun(info):
                self.unfinished[info.transaction_id] = begun = Unfinished(info)
                self.time_ms = max(self.time_ms, info.begun_ms)
                if info.transactional_id:
                    self.by_transactional_id[info.transactional_id] = begun
                    self._note(info, Status.OPEN)
            case ParticipantsAdded(transaction_id, topics):
                self.unfinished[transaction_id].participants.update(dict.fromkeys(topics))
            case UseAdded(transaction_id, use):
                self.unfinished[transaction_id].uses[use] = None
            case TransactionDecided(transaction_id, status):
                decided = self.unfinished[transaction_id]
                decided.status = status
                self._note(decided.info, status)
            case TransactionFinished(transaction_id, status):
                finished = self.unfinished.pop(transaction_id, None)
                if finished is not None and finished.info.transactional_id:
                    del self.by_transactional_id[finished.info.transactional_id]
                else:
                    self.outcomes[transaction_id] = status
                used = finished.participants if finished else ()
                tenants = {one.partition("://")[2].partition("/")[0] for one in used}
                self._recent[transaction_id] = status, tenants
            case OutcomesStored(transaction_ids, statuses):
                self.outcomes.update(zip(transaction_ids, statuses, strict=True))
            case ProducerStored():
                self.producers[record.transactional_id] = record
                self.time_ms = max(self.time_ms, record.used_ms)
                if record.producer == NO_PRODUCER:
                    del self.producers[record.transactional_id]

    def _note(self, info: TransactionInfo, status: Status) -> None:
        stored = self.producers.get(info.transactional_id)
        if stored is not None and stored.producer == info.producer:
            self.producers[info.transactional_id] = replace(
                stored, previous=NO_PRODUCER, used_ms=info.begun_ms, status=status
            )

    def fenced(self, info: TransactionInfo) -> ProducerStored | None:
        """Return the record that fences a transaction's producer, until it asks for a new epoch."""
        stored = self.producers.get(info.transactional_id)
        if stored is None or stored.producer != info.producer:
            return None
        following = info.producer._replace(epoch=info.producer.epoch + 1)
        return replace(stored, producer=following, previous=info.producer)

    def outcome_of(self, transaction_id: int) -> tuple[Status | None, set[str]]:
        """Return how a finished transaction ended and the tenants that it used, as far as known."""
        return self._recent.get(transaction_id) or (self.outcomes.get(transaction_id), set())

    def forget_outcomes(self, kept: int) -> None:
        """Forget the oldest finished transactions, until `kept` remain."""
        while len(self.outcomes) > kept:
            self.outcomes.popitem(last=False)

    def snapshot(self) -> Iterator[CoordinatorRecord]:
        transaction_ids, statuses = tuple(self.outcomes), tuple(self.outcomes.values())
        for start in range(0, len(statuses), OUTCOMES_PER_RECORD):
            part = slice(start, start + OUTCOMES_PER_RECORD)
            yield OutcomesStored(transaction_ids[part], statuses[part])
        for transaction_id, one in self.unfinished.items():
            yield TransactionBegun(one.info)
            yield from added(transaction_id, [*one.participants])
            yield from (UseAdded(transaction_id, use) for use in one.uses)
            if one.status is not Status.OPEN:
                yield TransactionDecided(transaction_id, one.status)
        yield from self.producers.values()


def added(transaction_id: int, topics: Sequence[str]) -> Iterator[ParticipantsAdded]:
    """Split participants into records of a bounded size."""
    for some in batched(topics, TOPICS_PER_RECORD, strict=False):
        yield ParticipantsAdded(transaction_id, some)
