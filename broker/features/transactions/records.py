"""The state records of a transaction coordinator."""

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum, unique
from typing import Final

from broker.api.transactions import NO_PRODUCER, ProducerEpoch, Status, TransactionInfo
from broker.features.transactions.api import Use
from broker.topic.state.record_fields import FieldReader, Writer
from broker.topic.state.record_format import FeatureRecord, RecordFormat
from broker.topic.state.transaction_records import read_info, read_producer, write_info


@dataclass(frozen=True, slots=True)
class TransactionBegun(FeatureRecord):
    transaction: TransactionInfo


@dataclass(frozen=True, slots=True)
class ParticipantsAdded(FeatureRecord):
    transaction_id: int
    topics: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class UseAdded(FeatureRecord):
    transaction_id: int
    use: Use


@dataclass(frozen=True, slots=True)
class TransactionDecided(FeatureRecord):
    transaction_id: int
    status: Status


@dataclass(frozen=True, slots=True)
class TransactionFinished(FeatureRecord):
    """A record that all participants have stored the decision."""

    transaction_id: int
    status: Status


@dataclass(frozen=True, slots=True)
class OutcomesStored(FeatureRecord):
    """Many finished transactions of a snapshot, oldest first."""

    transaction_ids: tuple[int, ...]
    statuses: tuple[Status, ...]


@dataclass(frozen=True, slots=True)
class ProducerStored(FeatureRecord):
    """A record of the producer that has a transactional id. NO_PRODUCER removes the id."""

    transactional_id: str
    producer: ProducerEpoch = NO_PRODUCER
    previous: ProducerEpoch = NO_PRODUCER
    """The same instance's previous epoch, which it may still present to get the current one."""
    timeout_ms: int = 0
    used_ms: int = 0
    status: Status = Status.OPEN
    """How the last transaction of this epoch ended, or OPEN."""


CoordinatorRecord = (
    TransactionBegun
    | ParticipantsAdded
    | UseAdded
    | TransactionDecided
    | TransactionFinished
    | OutcomesStored
    | ProducerStored
)


@unique
class _CoordinatorRecordKind(IntEnum):
    BEGUN = 85
    PARTICIPANTS_ADDED = 86
    DECIDED = 87
    FINISHED = 88
    PRODUCER_STORED = 89
    USE_ADDED = 90
    OUTCOMES_STORED = 93


def _write(record: CoordinatorRecord) -> Writer:
    match record:
        case TransactionBegun(info):
            return write_info(Writer(_CoordinatorRecordKind.BEGUN), info)
        case ParticipantsAdded(transaction_id, topics):
            return Writer(_CoordinatorRecordKind.PARTICIPANTS_ADDED).values(
                transaction_id, len(topics), *topics
            )
        case UseAdded(transaction_id, use):
            return Writer(_CoordinatorRecordKind.USE_ADDED).values(transaction_id, *use)
        case TransactionDecided(transaction_id, status):
            return Writer(_CoordinatorRecordKind.DECIDED).values(transaction_id, status)
        case TransactionFinished(transaction_id, status):
            return Writer(_CoordinatorRecordKind.FINISHED).values(transaction_id, status)
        case OutcomesStored(transaction_ids, statuses):
            packed = struct.pack(f">{len(transaction_ids)}Q", *transaction_ids)
            return Writer(_CoordinatorRecordKind.OUTCOMES_STORED).values(packed, bytes(statuses))
        case ProducerStored(name, producer, previous, timeout_ms, used_ms, status):
            out = Writer(_CoordinatorRecordKind.PRODUCER_STORED)
            return out.values(name, *producer, *previous, timeout_ms, used_ms, status)


def _read_outcomes(data: FieldReader) -> OutcomesStored:
    packed = data.blob()
    statuses = tuple(map(Status, data.blob()))
    if len(packed) != 8 * len(statuses):
        raise ValueError(f"{len(statuses)} outcomes have {len(packed)} bytes of transaction ids")
    return OutcomesStored(struct.unpack(f">{len(statuses)}Q", packed), statuses)


_READERS: Final[Mapping[int, Callable[[FieldReader], CoordinatorRecord]]] = {
    _CoordinatorRecordKind.BEGUN: lambda data: TransactionBegun(read_info(data)),
    _CoordinatorRecordKind.PARTICIPANTS_ADDED: lambda data: ParticipantsAdded(
        data.number(), tuple(data.text() for _ in range(data.number()))
    ),
    _CoordinatorRecordKind.USE_ADDED: lambda data: UseAdded(
        data.number(), Use(data.text(), data.text())
    ),
    _CoordinatorRecordKind.DECIDED: lambda data: TransactionDecided(
        data.number(), Status(data.number())
    ),
    _CoordinatorRecordKind.FINISHED: lambda data: TransactionFinished(
        data.number(), Status(data.number())
    ),
    _CoordinatorRecordKind.OUTCOMES_STORED: _read_outcomes,
    _CoordinatorRecordKind.PRODUCER_STORED: lambda data: ProducerStored(
        data.text(),
        read_producer(data),
        read_producer(data),
        data.number(),
        data.number(),
        Status(data.number()),
    ),
}
FORMAT: Final = RecordFormat(CoordinatorRecord, _write, _READERS)
