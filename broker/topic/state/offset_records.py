"""The state records about the offsets of a log."""

from dataclasses import dataclass
from enum import IntEnum, unique
from typing import Final

from broker.topic.state.record_fields import Writer
from broker.topic.state.record_format import RecordFormat


@dataclass(frozen=True, slots=True)
class StartMoved:
    """A record that the messages below this ordinal can no longer be fetched."""

    ordinal: int


@dataclass(frozen=True, slots=True)
class TimeMarked:
    """A record that no message below this ordinal has a later timestamp."""

    ordinal: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class MessagesSkipped:
    """A record that this range of unread messages is kept until a time.

    It replaces the ranges that begin at `first` or later.
    """

    first: int
    end: int
    until_ms: int


OffsetRecord = StartMoved | TimeMarked | MessagesSkipped


@unique
class _OffsetRecordKind(IntEnum):
    MESSAGES_SKIPPED = 63
    START_MOVED = 64
    TIME_MARKED = 65


def _write(record: OffsetRecord) -> Writer:
    if isinstance(record, StartMoved):
        return Writer(_OffsetRecordKind.START_MOVED).values(record.ordinal)
    if isinstance(record, MessagesSkipped):
        return Writer(_OffsetRecordKind.MESSAGES_SKIPPED).values(
            record.first, record.end, record.until_ms
        )
    return Writer(_OffsetRecordKind.TIME_MARKED).values(record.ordinal, record.time_ms)


FORMAT: Final = RecordFormat(
    OffsetRecord,
    _write,
    {
        _OffsetRecordKind.MESSAGES_SKIPPED: lambda data: MessagesSkipped(
            data.number(), data.number(), data.number()
        ),
        _OffsetRecordKind.START_MOVED: lambda data: StartMoved(data.number()),
        _OffsetRecordKind.TIME_MARKED: lambda data: TimeMarked(data.number(), data.number()),
    },
)
