"""What a broker's MQTT clients and the owner of their topic say to each other.

Only a link to another broker encodes the events. events.proto describes their fields.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, override

from broker.cluster.links.link_pb2 import Response
from broker.cluster.links.unencoded import Unencoded
from broker.features.mqtt import events_pb2 as pb
from broker.features.mqtt.events_pb2 import Connect, Filter, Message

type Kind = "pb.Event.Kind.ValueType"

EVENT_BYTES: Final = 32
"""The size of an event that has only numbers."""
NO_MESSAGE: Final = Message()
_NO_CONNECT: Final = Connect()


class Event:
    """A packet, or a notice between brokers. Deliveries share their messages, so change none."""

    CREDIT: Final = pb.Event.CREDIT
    CONNECT: Final = pb.Event.CONNECT
    CONNACK: Final = pb.Event.CONNACK
    PUBLISH: Final = pb.Event.PUBLISH
    PUBACK: Final = pb.Event.PUBACK
    PUBREC: Final = pb.Event.PUBREC
    PUBREL: Final = pb.Event.PUBREL
    PUBCOMP: Final = pb.Event.PUBCOMP
    SUBSCRIBE: Final = pb.Event.SUBSCRIBE
    SUBACK: Final = pb.Event.SUBACK
    UNSUBSCRIBE: Final = pb.Event.UNSUBSCRIBE
    UNSUBACK: Final = pb.Event.UNSUBACK
    PINGREQ: Final = pb.Event.PINGREQ
    PINGRESP: Final = pb.Event.PINGRESP
    DISCONNECT: Final = pb.Event.DISCONNECT
    RESUME: Final = pb.Event.RESUME
    HANDED_OFF: Final = pb.Event.HANDED_OFF
    CLOSE: Final = pb.Event.CLOSE
    END_SESSION: Final = pb.Event.END_SESSION

    # Most events leave these as they are, so they cost nothing.
    connection = 0
    is_duplicate = False
    filters: Sequence[Filter] = ()
    connect = _NO_CONNECT
    session_present = False
    expiry_s: int | None = None
    unacknowledged: Sequence[int] = ()
    is_resumable = False
    may_return = False

    def __init__(
        self,
        kind: Kind,
        packet_id: int = 0,
        credit_bytes: int = 0,
        request: int = 0,
        message: Message = NO_MESSAGE,
        identifiers: bytes = b"",
        delivery: int = 0,
        *,
        reason: int = 0,
        problem: str = "",
    ) -> None:
        self.kind = kind
        self.packet_id = packet_id
        self.credit_bytes = credit_bytes
        self.request = request
        self.message = message
        self.identifiers = identifiers
        self.delivery = delivery
        self.reason = reason
        self.problem = problem

    def response(self, kind: Kind) -> Event:
        """Return the response to this request, which gives its credit back."""
        return Event(kind, self.packet_id, self.credit_bytes, self.request)

    @property
    def size_bytes(self) -> int:
        """Roughly the size of its encoding."""
        if self.kind == Event.PUBLISH:
            return self.credit_bytes + len(self.identifiers)
        if self.kind in _OF_MESSAGES:
            return EVENT_BYTES + len(self.problem)
        return len(encode_events([self]))


_OF_MESSAGES: Final = frozenset(
    (Event.CREDIT, Event.PUBLISH, Event.PUBACK, Event.PUBREC, Event.PUBREL, Event.PUBCOMP)
)
"""The kinds that have only the constructor's fields, `connection` and `is_duplicate`."""


def disconnect_event(reason: int, problem: str = "", *, may_return: bool = False) -> Event:
    event = Event(Event.DISCONNECT, reason=reason, problem=problem)
    event.may_return = may_return
    return event


def encode_events(events: Iterable[Event]) -> bytes:
    encoded = pb.Events()
    add = encoded.events.add
    for event in events:
        one = add()
        one.kind = event.kind
        one.connection = event.connection
        one.packet_id = event.packet_id
        if event.credit_bytes or event.request:
            one.credit_bytes = event.credit_bytes
            one.request = event.request
        if event.message is not NO_MESSAGE:
            one.message.CopyFrom(event.message)
        if event.identifiers:
            one.identifiers = event.identifiers
        if event.delivery:
            one.delivery = event.delivery
        if event.reason or event.problem or event.is_duplicate:
            one.reason = event.reason
            one.problem = event.problem
            one.is_duplicate = event.is_duplicate
        if event.kind not in _OF_MESSAGES:
            one.MergeFrom(
                pb.Event(
                    filters=event.filters,
                    connect=None if event.connect is _NO_CONNECT else event.connect,
                    session_present=event.session_present,
                    expiry_s=event.expiry_s,
                    unacknowledged=event.unacknowledged,
                    is_resumable=event.is_resumable,
                    may_return=event.may_return,
                )
            )
    return encoded.SerializeToString()


def decode_events(data: bytes) -> list[Event]:
    events = []
    for one in pb.Events.FromString(data).events:
        event = Event(kind := one.kind, one.packet_id, one.credit_bytes, one.request)
        event.connection = one.connection
        event.delivery = one.delivery
        event.is_duplicate = one.is_duplicate
        if one.HasField("message"):
            event.message = Message()  # or a cached message would keep all of `data` in memory
            event.message.CopyFrom(one.message)
            event.identifiers = one.identifiers
        if kind != Event.PUBLISH:
            event.reason = one.reason
            event.problem = one.problem
        if kind not in _OF_MESSAGES:
            event.filters = one.filters
            event.connect = one.connect if one.HasField("connect") else _NO_CONNECT
            event.session_present = one.session_present
            event.expiry_s = one.expiry_s if one.HasField("expiry_s") else None
            event.unacknowledged = one.unacknowledged
            event.is_resumable = one.is_resumable
            event.may_return = one.may_return
        events.append(event)
    return events


@dataclass(slots=True)
class OwnerEvents(Unencoded):
    events: list[Event]

    @override
    def encode(self) -> Response:
        return Response(mqtt_events=encode_events(self.events))
