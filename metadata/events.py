"""The cluster's history of events, which is one node of a bounded size."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Annotated, Any, Final, NamedTuple

from magnetar.admin.event_values import ClusterEvent
from metadata.declarations import Converted, OpenArray, UnknownFields
from metadata.records import Json, RecordCodec, encode_record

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


# `ClusterEvent` is a class of the SDK, so it cannot declare that its empty fields are left out.
_EVENT: Final = RecordCodec("event", ClusterEvent)
_EMPTY_FIELDS: Final = dict(time_ms=0, former="", address="", reason="", duration_ms=0, last_ms=0)


def _fields_of(event: ClusterEvent) -> dict[str, Json]:
    return {key: value for key, value in _EVENT.to_fields(event).items() if value and key != "text"}


def _event_of(fields: dict[str, Any]) -> ClusterEvent:
    return _EVENT.from_fields({**_EMPTY_FIELDS, **fields, "text": ""})


type _StoredEvent = Annotated[ClusterEvent, Converted(dict[str, Any], _fields_of, _event_of)]


@dataclass(slots=True)
class History:
    events: list[_StoredEvent] = field(default_factory=list)
    """Oldest first, and without their text."""
    servers: set[OpenArray[Server]] = field(default_factory=set)
    """The servers that have joined and not left. It keeps a change from being recorded twice."""
    unknown_fields: UnknownFields = field(default_factory=dict)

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


_HISTORY: Final = RecordCodec("history of events", History)
encode_history: Final = _HISTORY.encode
decode_history: Final = _HISTORY.decode
