"""The owner's end of the link that carries one broker's MQTT clients."""

from typing import TYPE_CHECKING, Final

from broker.cluster.links.link_pb2 import Open, Request, Response
from broker.cluster.links.session import LinkSession
from broker.features.mqtt.events import (
    Event,
    OwnerEvents,
    decode_events,
    disconnect_event,
)
from broker.features.mqtt.reasons import ReasonCode
from broker.features.mqtt.state.journal import RemoteConnection
from serverlib.runtime.cycles import free_when_unused

if TYPE_CHECKING:
    from broker.features.mqtt.coordinator import MqttCoordinator

MAX_RESPONSE_BYTES: Final = 1 << 20


class BrokerLink:
    """Serves the connections of one broker, for as long as one stream lasts."""

    def __init__(self, coordinator: MqttCoordinator, session: LinkSession, request: Open) -> None:
        self._coordinator = coordinator
        self.session = session
        self.id = request.mqtt_link
        """The same in all streams of a link, or 0 if its broker cannot resume connections."""
        self.stream = request.mqtt_stream
        self._connections: dict[int, RemoteConnection] = {}
        session.handle_at_once = self._handle_at_once

    async def handle(self, request: Request) -> Response:
        """Handle a request's events. It first waits while too many messages are pending."""
        await self._coordinator.intake.until_room()
        self._handle_events(decode_events(request.mqtt_events))
        return Response()

    def _handle_at_once(self, events: Request | list[Event]) -> bool:
        if isinstance(events, Request) or not self._coordinator.intake.has_room:
            return False
        self._handle_events(events)
        return True

    def _handle_events(self, events: list[Event]) -> None:
        connections, handle = self._connections, self._coordinator.clients.handle
        for event in events:
            number, kind = event.connection, event.kind
            if kind == Event.CONNECT or kind == Event.RESUME:
                connections[number] = RemoteConnection(self.send, self.id, number, event.connect)
            handle(
                connections.pop(number) if kind == Event.DISCONNECT else connections[number], event
            )
        self._coordinator.commit()

    def send(self, events: list[Event]) -> None:
        start = size_bytes = 0
        for at, event in enumerate(() if self.session.is_own else events):
            size_bytes += event.size_bytes
            if size_bytes > MAX_RESPONSE_BYTES and at > start:
                self.session.respond(OwnerEvents(events[start:at]))
                start, size_bytes = at, event.size_bytes
        self.session.respond(OwnerEvents(events[start:]))

    def close(self) -> None:
        """Suspend the link's connections. Their broker may resume them, or their clients return."""
        coordinator = self._coordinator
        del coordinator.links[self]
        free_when_unused(self)
        if coordinator.is_closed:
            return
        lost = disconnect_event(ReasonCode.UNSPECIFIED_ERROR, may_return=True)
        for connection in self._connections.values():
            coordinator.clients.handle(connection, lost)
        coordinator.commit()
