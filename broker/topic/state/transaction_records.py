"""The state records of transactions. They need level `TRANSACTIONS`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from broker.api.transactions import NO_PRODUCER, ProducerEpoch, Status, TransactionInfo, Use
from broker.features.groups.api import Commit
from broker.topic.state.offset_records import read_commit, write_commit
from broker.topic.state.record_fields import Reader, Writer

# --- in a participant


@dataclass(frozen=True, slots=True)
class TransactionJoined:
    transaction: TransactionInfo


@dataclass(frozen=True, slots=True)
class RangesWritten:
    """A record of the ordinals that an open transaction has stored, or for id 0, aborted ones."""

    transaction_id: int
    ranges: tuple[tuple[int, int], ...]


class PendingEntry(NamedTuple):
    """An entry, and a bitmap of its messages that a transaction acknowledges."""

    ledger_id: int
    entry_id: int
    first_ordinal: int
    messages: int
    mask: int


class CursorId(NamedTuple):
    """A subscription between two seeks."""

    name: str
    created_ms: int
    epoch: int


@dataclass(frozen=True, slots=True)
class AcknowledgementsPending:
    transaction_id: int
    cursor: CursorId
    entries: tuple[PendingEntry, ...]
    floor: int = 0
    """The ordinal below which a cumulative acknowledgement covers all messages."""


@dataclass(frozen=True, slots=True)
class OffsetsPending:
    transaction_id: int
    group: str
    commits: tuple[Commit, ...]


@dataclass(frozen=True, slots=True)
class TransactionEnded:
    transaction_id: int
    status: Status


@dataclass(frozen=True, slots=True)
class MessagesReleased:
    """A record that a transaction hid these ordinals until this time. It needs `RELEASE_TIMES`."""

    first: int
    end: int
    time_ms: int


# --- in the topic of a coordinator


@dataclass(frozen=True, slots=True)
class TransactionBegun:
    transaction: TransactionInfo


@dataclass(frozen=True, slots=True)
class ParticipantsAdded:
    transaction_id: int
    topics: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class UseAdded:
    transaction_id: int
    use: Use


@dataclass(frozen=True, slots=True)
class TransactionDecided:
    transaction_id: int
    status: Status


@dataclass(frozen=True, slots=True)
class TransactionFinished:
    """A record that all participants have stored the decision."""

    transaction_id: int
    status: Status


@dataclass(frozen=True, slots=True)
class ProducerStored:
    """A record of the producer that has a transactional id. NO_PRODUCER removes the id."""

    transactional_id: str
    producer: ProducerEpoch = NO_PRODUCER
    previous: ProducerEpoch = NO_PRODUCER
    """An earlier epoch of the same instance, which may still ask for this one."""
    timeout_ms: int = 0
    used_ms: int = 0
    status: Status = Status.OPEN
    """How the last transaction of this epoch ended, or OPEN."""


ParticipantRecord = (
    TransactionJoined
    | RangesWritten
    | AcknowledgementsPending
    | OffsetsPending
    | TransactionEnded
    | MessagesReleased
)
CoordinatorRecord = (
    TransactionBegun
    | ParticipantsAdded
    | UseAdded
    | TransactionDecided
    | TransactionFinished
    | ProducerStored
)
TransactionRecord = ParticipantRecord | CoordinatorRecord


class _Kind(IntEnum):
    JOINED = 80
    RANGES_WRITTEN = 81
    ACKNOWLEDGEMENTS_PENDING = 82
    OFFSETS_PENDING = 83
    ENDED = 84
    BEGUN = 85
    PARTICIPANTS_ADDED = 86
    DECIDED = 87
    FINISHED = 88
    PRODUCER_STORED = 89
    USE_ADDED = 90
    MESSAGES_RELEASED = 92


def write_transaction(record: TransactionRecord) -> Writer:
    match record:
        case TransactionJoined(info):
            return Writer(_Kind.JOINED).values(*info[:-1], *info.producer)
        case RangesWritten(transaction_id, ranges):
            return Writer(_Kind.RANGES_WRITTEN).values(transaction_id).ranges(ranges)
        case AcknowledgementsPending(transaction_id, cursor, entries, floor):
            out = Writer(_Kind.ACKNOWLEDGEMENTS_PENDING)
            out.values(transaction_id, *cursor, len(entries))
            for one in entries:
                out.values(*one[:-1], one.mask.to_bytes((one.mask.bit_length() + 7) // 8, "little"))
            return out.values(floor)
        case OffsetsPending(transaction_id, group, commits):
            out = Writer(_Kind.OFFSETS_PENDING).values(transaction_id, group, len(commits))
            for commit in commits:
                write_commit(out, commit)
            return out
        case TransactionEnded(transaction_id, status):
            return Writer(_Kind.ENDED).values(transaction_id, status)
        case MessagesReleased(first, end, time_ms):
            return Writer(_Kind.MESSAGES_RELEASED).values(first, end, time_ms)
        case TransactionBegun(info):
            return Writer(_Kind.BEGUN).values(*info[:-1], *info.producer)
        case ParticipantsAdded(transaction_id, topics):
            return Writer(_Kind.PARTICIPANTS_ADDED).values(transaction_id, len(topics), *topics)
        case UseAdded(transaction_id, use):
            return Writer(_Kind.USE_ADDED).values(transaction_id, *use)
        case TransactionDecided(transaction_id, status):
            return Writer(_Kind.DECIDED).values(transaction_id, status)
        case TransactionFinished(transaction_id, status):
            return Writer(_Kind.FINISHED).values(transaction_id, status)
        case ProducerStored(name, producer, previous, timeout_ms, used_ms, status):
            out = Writer(_Kind.PRODUCER_STORED)
            return out.values(name, *producer, *previous, timeout_ms, used_ms, status)


def _read_producer(data: Reader) -> ProducerEpoch:
    return ProducerEpoch(data.number(), data.number())


def _read_info(data: Reader) -> TransactionInfo:
    head = data.number(), data.text(), data.text(), data.number(), data.number(), data.text()
    return TransactionInfo(*head, _read_producer(data))


def _read_entry(data: Reader) -> PendingEntry:
    head = data.number(), data.number(), data.number(), data.number()
    return PendingEntry(*head, int.from_bytes(data.blob(), "little"))


TRANSACTION_READERS: Final[Mapping[int, Callable[[Reader], TransactionRecord]]] = {
    _Kind.JOINED: lambda data: TransactionJoined(_read_info(data)),
    _Kind.RANGES_WRITTEN: lambda data: RangesWritten(data.number(), data.ranges()),
    _Kind.ACKNOWLEDGEMENTS_PENDING: lambda data: AcknowledgementsPending(
        data.number(),
        CursorId(data.text(), data.number(), data.number()),
        tuple(_read_entry(data) for _ in range(data.number())),
        data.number(),
    ),
    _Kind.OFFSETS_PENDING: lambda data: OffsetsPending(
        data.number(), data.text(), tuple(read_commit(data) for _ in range(data.number()))
    ),
    _Kind.ENDED: lambda data: TransactionEnded(data.number(), Status(data.number())),
    _Kind.MESSAGES_RELEASED: lambda data: MessagesReleased(*data.numbers(3)),
    _Kind.BEGUN: lambda data: TransactionBegun(_read_info(data)),
    _Kind.PARTICIPANTS_ADDED: lambda data: ParticipantsAdded(
        data.number(), tuple(data.text() for _ in range(data.number()))
    ),
    _Kind.USE_ADDED: lambda data: UseAdded(data.number(), Use(data.text(), data.text())),
    _Kind.DECIDED: lambda data: TransactionDecided(data.number(), Status(data.number())),
    _Kind.FINISHED: lambda data: TransactionFinished(data.number(), Status(data.number())),
    _Kind.PRODUCER_STORED: lambda data: ProducerStored(
        data.text(),
        _read_producer(data),
        _read_producer(data),
        data.number(),
        data.number(),
        Status(data.number()),
    ),
}
