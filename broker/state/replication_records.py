"""The state records of replication, which are written only while all brokers read them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, NamedTuple

from broker.state.origin_map import OriginLedger, Run
from broker.state.record_fields import Reader, Writer
from ledger.position import BEFORE_FIRST, Position
from magnetar.ids import EntryId, LedgerId


@dataclass(frozen=True, slots=True)
class RunsAdded:
    """More of the origin map of the log, or of the schedule."""

    scheduled: bool
    runs: tuple[Run, ...]


@dataclass(frozen=True, slots=True)
class Received:
    """The origin id after the last copy from each origin's log and schedule, and for each cluster
    the time up to which its messages are here."""

    watermarks: tuple[tuple[OriginLedger, int], ...]
    complete_until_ms: tuple[tuple[str, int], ...]


class Progress(NamedTuple):
    """A point in a topic: the next ordinal of its log, the last record of its schedule, and the
    number of the next delayed message."""

    ordinal: int = 0
    record: Position = BEFORE_FIRST
    sequence: int = 0

    def furthest(self, other: Progress) -> Progress:
        return Progress(
            max(self.ordinal, other.ordinal),
            max(self.record, other.record),
            max(self.sequence, other.sequence),
        )


@dataclass(frozen=True, slots=True)
class PeerCheck:
    """What is needed to compare a topic with that of a peer, and to refill it (G9)."""

    start: int = 0
    """The peer is not meant to have the messages below this ordinal."""
    ended_ms: int = 0
    """The peer's topics that were created up to this time were deleted on purpose."""
    sent: tuple[tuple[OriginLedger, int], ...] = ()
    """The watermarks of the copies that the peer has confirmed."""
    counted_below: int = 0
    """What the peer lacks below this ordinal was counted as dropped."""
    refill_below: int = 0
    origins: tuple[str, ...] = ()
    """Those whose messages the refill includes, although the route does not carry them."""


@dataclass(frozen=True, slots=True)
class PeerCursor:
    """What a peer has confirmed. It is kept, but not `active`, when the peer leaves the policy."""

    cluster: str
    confirmed: Progress
    active: bool = True
    topic_created_ms: int = 0
    """Identifies the peer's topic that confirmed it; 0 before the first link."""
    dropped_messages: int = 0
    missed: tuple[tuple[int, int], ...] = ()
    """Ranges of schedule keys from times when the peer was not in the policy, or that it lost."""
    check: PeerCheck | None = None
    """None until both ends of a link could compare what they hold."""


@dataclass(frozen=True, slots=True)
class SubscriptionShared:
    """Marks a subscription as replicated."""

    name: str
    generation: int = 0
    """Grows with each seek and deletion, which override the acknowledgements before them."""
    start: int = 0
    """The ordinal at which it began; nobody consumed the messages before."""
    adopted: bool = False
    """Whether it was created because a peer has it."""
    deleted: bool = False
    skipped: tuple[tuple[OriginLedger, int], ...] = ()
    """If adopted: the origin ids at which the peer's subscription began."""
    seek_scope: tuple[tuple[OriginLedger, int], ...] = ()
    """The watermarks of the messages that this generation's seek applies to; empty for all."""


@dataclass(frozen=True, slots=True)
class AcknowledgementsHeld:
    """A peer's acknowledgements of messages that are not in the log yet, as a cursor's chunks."""

    name: str
    ledger: OriginLedger
    chunks: tuple[tuple[int, int], ...]


@dataclass(frozen=True, slots=True)
class BacklogDropped:
    """This cluster dropped a subscription's backlog below this ordinal, which peers keep."""

    name: str
    below: int


@dataclass(frozen=True, slots=True)
class LedgerOffset:
    """In origin ids, `offset` is added to the ids of the ledgers of the log and of the schedule
    from these on (G8)."""

    first_log_ledger: int
    first_schedule_ledger: int
    offset: int


@dataclass(frozen=True, slots=True)
class OriginsForgotten:
    """The topic had the messages below these origin ids, although its maps may not list them."""

    watermarks: tuple[tuple[OriginLedger, int], ...]


@dataclass(frozen=True, slots=True)
class RunsLost:
    """Removes the messages first..end-1 from an origin map, because their ledgers are lost."""

    scheduled: bool
    first: int
    end: int


ReplicationRecord = (
    RunsAdded
    | Received
    | PeerCursor
    | SubscriptionShared
    | AcknowledgementsHeld
    | BacklogDropped
    | LedgerOffset
    | OriginsForgotten
    | RunsLost
)


class _Kind(IntEnum):
    RUNS_ADDED = 48
    RECEIVED = 49
    PEER_CURSOR = 50
    SUBSCRIPTION_SHARED = 51
    ACKNOWLEDGEMENTS_HELD = 52
    BACKLOG_DROPPED = 53
    LEDGER_OFFSET = 54
    ORIGINS_FORGOTTEN = 55
    RUNS_LOST = 56
    CHECKED_PEER_CURSOR = 57
    SHARED_WITH_SCOPE = 58


def write_replication(record: ReplicationRecord) -> Writer:
    """Schedule keys are too long for `number`, and are stored as bitmaps."""
    match record:
        case RunsAdded():
            out = Writer(_Kind.RUNS_ADDED)
            _write_numbers(out, record.scheduled, len(record.runs))
            for run in record.runs:
                out.bitmap(run.first)
                out.number(run.length)
                _write_ledger(out, run.ledger)
                out.number(run.number)
        case Received():
            out = Writer(_Kind.RECEIVED)
            _write_ids(out, record.watermarks)
            out.number(len(record.complete_until_ms))
            for cluster, time_ms in record.complete_until_ms:
                out.text(cluster)
                out.number(time_ms)
        case PeerCursor():
            out = Writer(_Kind.CHECKED_PEER_CURSOR if record.check else _Kind.PEER_CURSOR)
            out.text(record.cluster)
            ordinal, last, sequence = record.confirmed
            _write_numbers(
                out,
                ordinal,
                last.ledger_id + 1,
                last.entry_id + 1,
                sequence,
                record.active,
                record.topic_created_ms,
                record.dropped_messages,
                len(record.missed),
            )
            for first, end in record.missed:
                out.bitmap(first)
                out.bitmap(end)
            if record.check:
                _write_check(out, record.check)
        case SubscriptionShared():
            out = Writer(
                _Kind.SHARED_WITH_SCOPE if record.seek_scope else _Kind.SUBSCRIPTION_SHARED
            )
            out.text(record.name)
            _write_numbers(out, record.generation, record.start, record.adopted, record.deleted)
            _write_ids(out, record.skipped)
            if record.seek_scope:
                _write_ids(out, record.seek_scope)
        case AcknowledgementsHeld():
            out = Writer(_Kind.ACKNOWLEDGEMENTS_HELD)
            out.text(record.name)
            _write_ledger(out, record.ledger)
            out.bitmaps(record.chunks)
        case BacklogDropped():
            out = Writer(_Kind.BACKLOG_DROPPED)
            out.text(record.name)
            out.number(record.below)
        case LedgerOffset():
            out = Writer(_Kind.LEDGER_OFFSET)
            _write_numbers(
                out, record.first_log_ledger, record.first_schedule_ledger, record.offset
            )
        case OriginsForgotten():
            out = Writer(_Kind.ORIGINS_FORGOTTEN)
            _write_ids(out, record.watermarks)
        case RunsLost():
            out = Writer(_Kind.RUNS_LOST)
            out.number(record.scheduled)
            out.bitmap(record.first)
            out.bitmap(record.end)
    return out


def _write_numbers(out: Writer, *numbers: int) -> None:
    for number in numbers:
        out.number(number)


def _write_ledger(out: Writer, ledger: OriginLedger) -> None:
    out.text(ledger.origin)
    _write_numbers(out, ledger.ledger_id, ledger.scheduled)


def _read_ledger(data: Reader) -> OriginLedger:
    return OriginLedger(data.text(), data.number(), bool(data.number()))


def _write_ids(out: Writer, ids: tuple[tuple[OriginLedger, int], ...]) -> None:
    out.number(len(ids))
    for ledger, number in ids:
        _write_ledger(out, ledger)
        out.number(number)


def _read_ids(data: Reader) -> tuple[tuple[OriginLedger, int], ...]:
    return tuple((_read_ledger(data), data.number()) for _ in range(data.number()))


def _write_check(out: Writer, check: PeerCheck) -> None:
    _write_numbers(out, check.start, check.ended_ms)
    _write_ids(out, check.sent)
    _write_numbers(out, check.counted_below, check.refill_below, len(check.origins))
    for origin in check.origins:
        out.text(origin)


def _read_check(data: Reader) -> PeerCheck:
    return PeerCheck(
        data.number(),
        data.number(),
        _read_ids(data),
        data.number(),
        data.number(),
        tuple(data.text() for _ in range(data.number())),
    )


def _read_cursor(data: Reader) -> PeerCursor:
    cluster = data.text()
    ordinal, ledger_id, entry_id, sequence, active = (data.number() for _ in range(5))
    last = Position(LedgerId(ledger_id - 1), EntryId(entry_id - 1))
    return PeerCursor(
        cluster,
        Progress(ordinal, last, sequence),
        bool(active),
        data.number(),
        data.number(),
        tuple((data.bitmap(), data.bitmap()) for _ in range(data.number())),
    )


def _read_shared(data: Reader) -> SubscriptionShared:
    return SubscriptionShared(
        data.text(),
        data.number(),
        data.number(),
        bool(data.number()),
        bool(data.number()),
        _read_ids(data),
    )


REPLICATION_READERS: Final[Mapping[int, Callable[[Reader], ReplicationRecord]]] = {
    _Kind.RUNS_ADDED: lambda data: RunsAdded(
        bool(data.number()),
        tuple(
            Run(data.bitmap(), data.number(), _read_ledger(data), data.number())
            for _ in range(data.number())
        ),
    ),
    _Kind.RECEIVED: lambda data: Received(
        _read_ids(data), tuple((data.text(), data.number()) for _ in range(data.number()))
    ),
    _Kind.PEER_CURSOR: _read_cursor,
    _Kind.CHECKED_PEER_CURSOR: lambda data: replace(_read_cursor(data), check=_read_check(data)),
    _Kind.BACKLOG_DROPPED: lambda data: BacklogDropped(data.text(), data.number()),
    _Kind.LEDGER_OFFSET: lambda data: LedgerOffset(data.number(), data.number(), data.number()),
    _Kind.ORIGINS_FORGOTTEN: lambda data: OriginsForgotten(_read_ids(data)),
    _Kind.RUNS_LOST: lambda data: RunsLost(bool(data.number()), data.bitmap(), data.bitmap()),
    _Kind.SUBSCRIPTION_SHARED: _read_shared,
    _Kind.SHARED_WITH_SCOPE: lambda data: replace(_read_shared(data), seek_scope=_read_ids(data)),
    _Kind.ACKNOWLEDGEMENTS_HELD: lambda data: AcknowledgementsHeld(
        data.text(),
        _read_ledger(data),
        tuple((data.number(), data.bitmap()) for _ in range(data.number())),
    ),
}
