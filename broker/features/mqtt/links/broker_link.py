"""The owner's end of the link that carries one broker's MQTT clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from broker.cluster.links.link_pb2 import Open, Request, Response
from broker.cluster.links.session import LinkSession
from broker.features.mqtt.events_pb2 import Event, Events
from broker.features.mqtt.reasons import Reason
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

    async def handle(self, request: Request) -> Response:
        """Handle a request's events. It first waits while too many messages are pending."""
        await self._coordinator.intake.until_room()
        connections, handle = self._connections, self._coordinator.clients.handle
        for event in Events.FromString(request.mqtt_events).events:
            number, kind = event.connection, event.kind
            if kind == Event.CONNECT or kind == Event.RESUME:
                connections[number] = RemoteConnection(self.send, self.id, number, event.connect)
            handle(
                connections.pop(number) if kind == Event.DISCONNECT else connections[number], event
            )
        self._coordinator.commit()
        return Response()

    def send(self, events: Events) -> None:
        parts = [events]
        if events.ByteSize() > MAX_RESPONSE_BYTES:
            parts, size_bytes = [Events()], 0
            for event in events.events:
                if size_bytes and size_bytes + event.ByteSize() > MAX_RESPONSE_BYTES:
                    parts.append(Events())
                    size_bytes = 0
                size_bytes += event.ByteSize()
                parts[-1].events.append(event)
        for part in parts:
            self.session.respond(Response(mqtt_events=part.SerializeToString()))

    def close(self) -> None:
        """Suspend the link's connections. Their broker may resume them, or their clients return."""
        coordinator = self._coordinator
        del coordinator.links[self]
        free_when_unused(self)
        if coordinator.is_closed:
            return
        lost = Event(kind=Event.DISCONNECT, reason=Reason.UNSPECIFIED_ERROR, may_return=True)
        for connection in self._connections.values():
            coordinator.clients.handle(connection, lost)
        coordinator.commit()
