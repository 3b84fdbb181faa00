"""The state records of the transactions that use a topic."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum, unique
from typing import Final, NamedTuple

from broker.api.transactions import ProducerEpoch, Status, TransactionInfo
from broker.topic.state.record_fields import FieldReader, Writer
from broker.topic.state.record_format import RecordFormat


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
class TransactionEnded:
    transaction_id: int
    status: Status


@dataclass(frozen=True, slots=True)
class MessagesReleased:
    """A record that a transaction hid these ordinals until this time. It needs `RELEASE_TIMES`."""

    first: int
    end: int
    time_ms: int


ParticipantRecord = (
    TransactionJoined
    | RangesWritten
    | AcknowledgementsPending
    | TransactionEnded
    | MessagesReleased
)


@unique
class _TransactionRecordKind(IntEnum):
    JOINED = 80
    RANGES_WRITTEN = 81
    ACKNOWLEDGEMENTS_PENDING = 82
    ENDED = 84
    MESSAGES_RELEASED = 92


def _write(record: ParticipantRecord) -> Writer:
    match record:
        case TransactionJoined(info):
            return write_info(Writer(_TransactionRecordKind.JOINED), info)
        case RangesWritten(transaction_id, ranges):
            return (
                Writer(_TransactionRecordKind.RANGES_WRITTEN).values(transaction_id).ranges(ranges)
            )
        case AcknowledgementsPending(transaction_id, cursor, entries, floor):
            out = Writer(_TransactionRecordKind.ACKNOWLEDGEMENTS_PENDING)
            out.values(transaction_id, *cursor, len(entries))
            for one in entries:
                out.values(*one[:-1], one.mask.to_bytes((one.mask.bit_length() + 7) // 8, "little"))
            return out.values(floor)
        case TransactionEnded(transaction_id, status):
            return Writer(_TransactionRecordKind.ENDED).values(transaction_id, status)
        case MessagesReleased(first, end, time_ms):
            return Writer(_TransactionRecordKind.MESSAGES_RELEASED).values(first, end, time_ms)


def write_info(out: Writer, info: TransactionInfo) -> Writer:
    return out.values(*info[:-1], *info.producer)


def read_producer(data: FieldReader) -> ProducerEpoch:
    return ProducerEpoch(data.number(), data.number())


def read_info(data: FieldReader) -> TransactionInfo:
    head = data.number(), data.text(), data.text(), data.number(), data.number(), data.text()
    return TransactionInfo(*head, read_producer(data))


def _read_entry(data: FieldReader) -> PendingEntry:
    head = data.number(), data.number(), data.number(), data.number()
    return PendingEntry(*head, int.from_bytes(data.blob(), "little"))


_READERS: Final[Mapping[int, Callable[[FieldReader], ParticipantRecord]]] = {
    _TransactionRecordKind.JOINED: lambda data: TransactionJoined(read_info(data)),
    _TransactionRecordKind.RANGES_WRITTEN: lambda data: RangesWritten(data.number(), data.ranges()),
    _TransactionRecordKind.ACKNOWLEDGEMENTS_PENDING: lambda data: AcknowledgementsPending(
        data.number(),
        CursorId(data.text(), data.number(), data.number()),
        tuple(_read_entry(data) for _ in range(data.number())),
        data.number(),
    ),
    _TransactionRecordKind.ENDED: lambda data: TransactionEnded(
        data.number(), Status(data.number())
    ),
    _TransactionRecordKind.MESSAGES_RELEASED: lambda data: MessagesReleased(*data.numbers(3)),
}
FORMAT: Final = RecordFormat(ParticipantRecord, _write, _READERS)
