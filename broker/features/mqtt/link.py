"""Carries the events of this broker's MQTT clients to the owner of their topic, and back.

The connections end with the stream. MQTT's clients then connect again, and repeat what was not
acknowledged, so the link itself repeats nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Protocol

from broker.cluster.links.link import Link, LinkContext
from broker.cluster.links.link_pb2 import Open, Request, Response
from broker.features.mqtt.events_pb2 import Event, Events
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import ConnectionFailed, MagnetarError

REQUEST_BYTES: Final = 512 << 10
EVENT_BYTES: Final = 16
MAX_PENDING_BYTES: Final = 32 << 20


class MqttClient(Protocol):
    """A client's connection at this broker, as the link sees it."""

    def received(self, event: Event) -> None:
        """Handle an event from the topic's owner."""

    def end(self, error: MagnetarError) -> None:
        """Close the connection, because the stream to the owner has ended."""

    def resume(self) -> None:
        """Go on reading, because the link has room again."""


class MqttLink(Link):
    """The link that all MQTT clients of one topic share at this broker."""

    def __init__(
        self,
        context: LinkContext,
        topic: str,
        find_owner: Callable[[str], Awaitable[str]],
        on_closed: Callable[[], None],
    ) -> None:
        super().__init__(context, on_closed)
        self._topic = topic
        self._find_owner = find_owner
        self._clients: dict[int, MqttClient] = {}
        self._paused: dict[MqttClient, None] = {}
        self._opened = Waiters()
        self._events = Events()
        self._last_connection = self._events_bytes = self._pending_bytes = 0

    async def add(self, client: MqttClient) -> int:
        """Wait for an owner, and return the id for the client's events. CONNECT must be next."""
        while not self.is_open:
            if self.error is not None:
                raise self.error
            await self._opened.wait()
        self._last_connection += 1
        self._clients[self._last_connection] = client
        return self._last_connection

    def submit(self, connection: int, event: Event) -> None:
        """Send an event at the end of this turn of the event loop. DISCONNECT must be the last."""
        if (client := self._clients.get(connection)) is None:
            return
        if event.kind == Event.DISCONNECT:
            del self._clients[connection]
            self._paused.pop(client, None)
        if not self._events_bytes:
            asyncio.get_running_loop().call_soon(self._flush)
        event.connection = connection
        self._events.events.append(event)
        self._events_bytes += event.ByteSize() + EVENT_BYTES
        if self._events_bytes >= REQUEST_BYTES:
            self._flush()

    def has_room(self, client: MqttClient) -> bool:
        """Return whether the client may go on reading. If not, its `resume` is called later."""
        if self._pending_bytes >= MAX_PENDING_BYTES:
            self._paused[client] = None
        return self._pending_bytes < MAX_PENDING_BYTES

    def _flush(self) -> None:
        events, size_bytes = self._events, self._events_bytes
        self._events, self._events_bytes = Events(), 0
        if size_bytes and self.is_open:
            self._pending_bytes += size_bytes
            request = Request(mqtt_events=events.SerializeToString())
            self.request(request, partial(self._handled, size_bytes))

    def _handled(self, size_bytes: int, _response: Response | MagnetarError) -> None:
        self._pending_bytes -= size_bytes
        if self._paused and self._pending_bytes < MAX_PENDING_BYTES // 2:
            paused, self._paused = self._paused, {}
            for client in paused:
                client.resume()

    @property
    def is_busy(self) -> bool:
        return super().is_busy or bool(self._clients or self._opened)

    async def find_owner(self, unreachable: str) -> str:
        return await self._find_owner(unreachable)

    def opening(self) -> Open:
        return Open(mqtt_topic=self._topic)

    def opened(self, response: Response) -> None:
        self._opened.wake()

    def received(self, response: Response) -> None:
        for event in Events.FromString(response.mqtt_events).events:
            if (client := self._clients.get(event.connection)) is not None:
                client.received(event)

    def broken(self, error: MagnetarError) -> None:
        """End all connections, and drop their pending events."""
        clients, self._clients, self._paused = self._clients, {}, {}
        self._pending.clear()
        self._events, self._events_bytes, self._pending_bytes = Events(), 0, 0
        for client in clients.values():
            client.end(ConnectionFailed(f"{error}; connect again"))

    def ended(self, error: MagnetarError) -> None:
        self.broken(error)
        self._opened.wake()
