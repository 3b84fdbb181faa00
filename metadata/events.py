"""The cluster's history of events, which is one node of a bounded size."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Any, Final, NamedTuple

from magnetar.admin.event_values import ClusterEvent
from metadata.records import Json, RecordReader, encode_record

MAX_EVENTS: Final = 500
MAX_BYTES: Final = 128 << 10
"""The limit on the events in the node. The list of running servers comes on top."""
KEPT_PER_SUBJECT: Final = 10
"""When the history is full, a server with more events of one kind loses its own first."""


class Kind(StrEnum):
    BROKER_JOINED = auto()
    BROKER_LEFT = auto()
    BOOKIE_JOINED = auto()
    BOOKIE_LEFT = auto()
    TAKEOVER = auto()
    REPAIR = auto()
    REFILL = auto()
    FAILOVER_STARTED = auto()
    FAILOVER = auto()
    RESIZE = auto()


class Server(NamedTuple):
    """One run of a server. Its `role` is "broker" or "bookie"."""

    role: str
    name: str
    incarnation: str
    address: str


@dataclass(slots=True)
class History:
    events: list[ClusterEvent] = field(default_factory=list)
    """Oldest first, and without their text."""
    servers: set[Server] = field(default_factory=set)
    """The servers that have joined and not left. It keeps a change from being recorded twice."""
    unknown_fields: dict[str, Any] = field(default_factory=dict)

    def add(self, events: Iterable[ClusterEvent]) -> None:
        """Add events, or replace their earlier versions. Then drop those that no longer fit."""
        unique = {identity_of(event): event for event in (*self.events, *events)}
        self.events = _fitting(sorted(unique.values(), key=lambda event: event.time_ms))


def identity_of(event: ClusterEvent) -> tuple[int, str, str, str, tuple[str, ...]]:
    """Return what stays the same while an event grows."""
    return event.time_ms, event.kind, event.subject, event.former, event.examples[:1]


def _fitting(events: list[ClusterEvent]) -> list[ClusterEvent]:
    """Drop old events of the kind that takes the most space, so that rare events stay."""
    sizes = {event: len(encode_record(_fields_of(event))) for event in events}
    kind_bytes = Counter[str]()
    subjects: dict[str, Counter[str]] = {}
    for event, size_bytes in sizes.items():
        kind_bytes[event.kind] += size_bytes
        subjects.setdefault(event.kind, Counter())[event.subject] += 1
    while len(sizes) > MAX_EVENTS or kind_bytes.total() > MAX_BYTES:
        [(kind, _)] = kind_bytes.most_common(1)
        [(subject, count)] = subjects[kind].most_common(1)
        oldest = next(
            event
            for event in sizes
            if event.kind == kind and (count <= KEPT_PER_SUBJECT or event.subject == subject)
        )
        kind_bytes[kind] -= sizes.pop(oldest)
        subjects[kind][oldest.subject] -= 1
    return [*sizes]


def describe(event: ClusterEvent) -> str:
    """Return the text of an event, for the log and for lists."""
    subject = event.subject
    examples = ", ".join(name.removeprefix("persistent://") for name in event.examples)
    if event.count > len(event.examples):
        examples += f" and {event.count - len(event.examples):,} more"
    took = f"in {event.duration_ms:,} ms"
    if event.count > 1:
        took = f"in up to {event.duration_ms:,} ms each"
    instead = f" in place of {event.former}" if event.former else ""
    match event.kind:
        case Kind.BROKER_JOINED | Kind.BROKER_LEFT | Kind.BOOKIE_JOINED | Kind.BOOKIE_LEFT:
            role, _, verb = event.kind.partition("_")
            text = f"{role} {subject} at {event.address} {verb}"
        case Kind.TAKEOVER:
            text = f"broker {subject} took over {examples} from {event.former} {took}"
        case Kind.REPAIR:
            ledgers = "ledgers" if event.count > 1 else "ledger"
            text = f"bookie {subject} repaired {ledgers} {examples} {took}"
        case Kind.REFILL if event.reason:
            text = f"bookie {subject} has not copied back everything that it had lost"
        case Kind.REFILL:
            text = f"bookie {subject} has copied back all the entries that it had lost"
        case Kind.FAILOVER_STARTED:
            text = f"cluster {subject} is becoming active for {examples}{instead}"
        case Kind.FAILOVER:
            text = f"cluster {subject} became active for {examples}{instead}"
        case Kind.RESIZE:
            text = f"topic {subject.removeprefix('persistent://')} was resized"
        case _:
            text = f"{event.kind} of {subject}"
    return f"{text}: {event.reason}" if event.reason else text


def encode_history(history: History) -> bytes:
    return encode_record(
        {
            "events": [_fields_of(event) for event in history.events],
            "servers": [[*server] for server in sorted(history.servers)],
        },
        history.unknown_fields,
    )


def _fields_of(event: ClusterEvent) -> dict[str, Json]:
    fields: dict[str, Json] = {
        "time_ms": event.time_ms,
        "kind": event.kind,
        "subject": event.subject,
        "former": event.former,
        "address": event.address,
        "reason": event.reason,
        "count": event.count,
        "examples": [*event.examples],
        "duration_ms": event.duration_ms,
        "last_ms": event.last_ms,
    }
    return {name: value for name, value in fields.items() if value}


def decode_history(value: bytes) -> History:
    """Raises InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader = RecordReader("history of events", value)

    def server_of(fields: Any) -> Server:
        match fields:
            case [str(role), str(name), str(incarnation), str(address), *_]:
                return Server(role, name, incarnation, address)
        raise reader.malformed("servers")

    return History(
        events=[*map(_event_of, reader.items("events"))],
        servers={*map(server_of, reader.items("servers"))},
        unknown_fields=reader.rest(),
    )


def _event_of(fields: Any) -> ClusterEvent:
    reader = RecordReader.nested("event", fields)
    return ClusterEvent(
        time_ms=reader.number("time_ms", 0),
        kind=reader.text("kind"),
        subject=reader.text("subject"),
        former=reader.text("former", ""),
        address=reader.text("address", ""),
        reason=reader.text("reason", ""),
        count=reader.number("count"),
        examples=reader.texts("examples"),
        duration_ms=reader.number("duration_ms", 0),
        last_ms=reader.number("last_ms", 0),
    )
