"""What a client's broker keeps of a connection, to resume it at the next owner (T6)."""

from enum import Enum, auto
from typing import Final, Protocol

from broker.features.mqtt.events import Event, decode_events, encode_events
from broker.features.mqtt.events_pb2 import Connect
from broker.features.mqtt.reasons import ReasonCode
from magnetar.errors import MagnetarError

_CREDIT_KEY: Final = 0
"""The key of the held credit. No packet has this id."""


class MqttClient(Protocol):
    """A client's connection at this broker, as the link sees it."""

    def received(self, event: Event) -> None:
        """Handle an event from the topic's owner."""

    def end(self, error: MagnetarError) -> None:
        """Close the connection, because it cannot go on at this broker."""

    def resume(self) -> None:
        """Go on reading, because the link has room again."""


class State(Enum):
    """Where a connection stands with the owner of its topic."""

    CONNECTING = auto()
    """CONNECT has no response yet."""
    OPEN = auto()
    NOT_RESUMABLE = auto()
    """The connection ends with the stream: the owner has refused or ended it."""
    SUSPENDED = auto()
    """Its events are held until an owner has accepted it again."""


class LinkedConnection:
    """Follows the events of one connection in both directions. It does no I/O."""

    __slots__ = (
        "_connect",
        "_held",
        "_last_delivery",
        "_last_request",
        "_requests",
        "_unacknowledged",
        "_unread_bytes",
        "client",
        "has_ended",
        "held_bytes",
        "state",
    )

    def __init__(self, client: MqttClient) -> None:
        self.client = client
        self.state = State.CONNECTING
        self.has_ended = False
        """Whether the client has submitted its DISCONNECT."""
        self.held_bytes = 0
        self._connect = b""
        self._requests: dict[int, Event] = {}
        """The requests without a response, by their number. The client's credit bounds them."""
        self._held: dict[int, Event] = {}
        """The acknowledgements that wait for an owner, by packet id."""
        self._unacknowledged: dict[int, None] = {}
        self._last_request = self._last_delivery = self._unread_bytes = 0

    @property
    def is_finished(self) -> bool:
        """Whether the client has disconnected, and nothing remains to be sent to an owner."""
        return self.has_ended and (
            not self._requests or self.state in (State.CONNECTING, State.NOT_RESUMABLE)
        )

    def submit(self, event: Event) -> bool:
        """Note an event of the client. Return True if it is to be sent now."""
        kind, state = event.kind, self.state
        if kind == Event.CONNECT:
            self._connect = encode_events([event])
            return True
        if kind == Event.DISCONNECT:
            self.has_ended = True
            if state is State.CONNECTING:  # its client tries again, perhaps at another broker
                event.may_return = True
        if state is State.NOT_RESUMABLE or state is State.CONNECTING:
            return True
        if kind == Event.PUBACK or kind == Event.PUBCOMP or kind == Event.CREDIT:
            if state is State.SUSPENDED:
                self._hold(event)
                return False
        else:
            event.request = self._last_request = self._last_request + 1
            self._requests[self._last_request] = event
            if state is State.SUSPENDED:
                self.held_bytes += event.credit_bytes
                return False
        if kind != Event.PUBLISH:
            self._note_sent(event, kind)
        return True

    def _hold(self, event: Event) -> None:
        if event.kind == Event.CREDIT:
            self._held.setdefault(
                _CREDIT_KEY, Event(Event.CREDIT)
            ).credit_bytes += event.credit_bytes
        elif event.packet_id in self._unacknowledged:
            self._held[event.packet_id] = event

    def _note_sent(self, event: Event, kind: int) -> None:
        if kind == Event.CREDIT:
            self._unread_bytes -= event.credit_bytes
        elif _ends_delivery(event):
            self._unacknowledged.pop(event.packet_id, None)

    def received(self, event: Event) -> None:
        """Note an event of the owner, and pass it to the client."""
        kind = event.kind
        if request := event.request:
            self._requests.pop(request, None)
        elif kind == Event.PUBLISH or (kind == Event.PUBREL and not event.reason):
            self._unread_bytes += event.credit_bytes
            if packet_id := event.packet_id:
                self._unacknowledged[packet_id] = None
                self._last_delivery = event.delivery or self._last_delivery
        elif kind == Event.CONNACK and event.is_resumable:
            self.state = State.OPEN
        elif kind == Event.CONNACK or kind == Event.DISCONNECT:
            self.state = State.NOT_RESUMABLE
        if not self.has_ended:
            self.client.received(event)

    def suspend(self, was_handed_off: bool) -> None:
        """Hold further events, because the stream has ended.

        `was_handed_off` means that no request without a response has taken effect.
        """
        if self.state is not State.OPEN:
            return
        self.state, released, credit_bytes = State.SUSPENDED, set[int](), 0
        for number, event in [*self._requests.items()][::-1]:
            is_unknown = not was_handed_off
            if event.kind == Event.PUBREL:
                released.add(event.packet_id)
            if _ends_delivery(event) or (is_unknown and _may_be_stored_twice(event, released)):
                credit_bytes += self._requests.pop(number).credit_bytes
            else:
                event.is_duplicate |= is_unknown
                self.held_bytes += event.credit_bytes
        if credit_bytes and not self.has_ended:
            self.client.received(Event(Event.CREDIT, credit_bytes=credit_bytes))

    def first_event(self) -> Event | None:
        """Return the CONNECT or RESUME that opens this connection in a new stream.

        Return None if the client has not sent CONNECT yet.
        """
        if not self._connect:
            return None
        [event] = decode_events(self._connect)
        if self.state is State.CONNECTING:
            event.is_duplicate = True
            return event
        first = event.connect
        resume = Event(Event.RESUME, credit_bytes=self._unread_bytes, delivery=self._last_delivery)
        resume.connect = Connect(
            client_id=first.client_id, receive_maximum=first.receive_maximum, origin=first.origin
        )
        resume.unacknowledged = [*self._unacknowledged]
        return resume

    def resumed(self) -> list[Event]:
        """Return the events to send, now that an owner has accepted the connection again."""
        events = [*self._held.values(), *self._requests.values()]
        self.state, self._held, self.held_bytes = State.OPEN, {}, 0
        for event in events:
            self._note_sent(event, event.kind)
        return events


def _ends_delivery(event: Event) -> bool:
    kind = event.kind
    if kind == Event.PUBREC:
        return event.reason >= ReasonCode.UNSPECIFIED_ERROR
    return kind == Event.PUBACK or kind == Event.PUBCOMP


def _may_be_stored_twice(event: Event, released: set[int]) -> bool:
    """Return whether repeating this event could store a duplicate that its QoS forbids.

    QoS 1 allows duplicates. With QoS 2, the owner detects them until the packet id is released.
    """
    if event.kind != Event.PUBLISH:
        return False
    return not event.message.qos or (event.message.qos == 2 and event.packet_id in released)
