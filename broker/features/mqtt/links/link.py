"""Carries the events of this broker's MQTT clients to the owner of their topic, and back.

The connections outlive the stream. On the next one, each is resumed, and repeats its requests.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, override

from broker.api.refusal import Refusal
from broker.cluster.links.link import Link, LinkContext
from broker.cluster.links.link_pb2 import Open, Request, Response
from broker.cluster.links.unencoded import Unencoded
from broker.features.mqtt.events import Event, OwnerEvents, decode_events, encode_events
from broker.features.mqtt.links.linked_connection import LinkedConnection, MqttClient, State
from broker.features.mqtt.reasons import ReasonCode
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import ConnectionFailed, MagnetarError

REQUEST_BYTES: Final = 512 << 10
MAX_PENDING_BYTES: Final = 32 << 20


class MqttLink(Link):
    """The link that all MQTT clients of one topic share at this broker.

    Their connections end if it has no owner for `timeout_s`.
    """

    def __init__(
        self,
        context: LinkContext,
        topic: str,
        timeout_s: float,
        find_owner: Callable[[str], Awaitable[str]],
        on_closed: Callable[[], None],
    ) -> None:
        super().__init__(context, on_closed)
        self._topic = topic
        self._timeout_s = timeout_s
        self._find_owner = find_owner
        self._id = context.random.getrandbits(63) + 1
        self._connections: dict[int, LinkedConnection] = {}
        self._paused: dict[MqttClient, None] = {}
        self._opened = Waiters()
        self._events: list[Event] = []
        self._timer: asyncio.TimerHandle | None = None
        self._was_handed_off = False
        self._last_connection = self._last_stream = self._events_bytes = 0
        self._pending_bytes = 0
        """The size of the events that the owner has not taken, or that wait for an owner."""

    async def add(self, client: MqttClient) -> int:
        """Wait for an owner, and return the id for the client's events. CONNECT must be next."""
        while not self.is_open:
            if self.error is not None:
                raise self.error
            await self._opened.wait()
        self._last_connection += 1
        self._connections[self._last_connection] = LinkedConnection(client)
        return self._last_connection

    def submit(self, number: int, event: Event) -> None:
        """Send an event at the end of this turn of the event loop. DISCONNECT must be the last."""
        if (connection := self._connections.get(number)) is None or connection.has_ended:
            return
        held_bytes = connection.held_bytes
        if connection.submit(event):
            self._queue(number, event)
        else:
            self._pending_bytes += connection.held_bytes - held_bytes
        if connection.has_ended:
            self._paused.pop(connection.client, None)
            self._remove_if_finished(number, connection)

    def has_room(self, client: MqttClient) -> bool:
        """Return whether the client may go on reading. If not, its `resume` is called later."""
        if self._pending_bytes >= MAX_PENDING_BYTES:
            self._paused[client] = None
        return self._pending_bytes < MAX_PENDING_BYTES

    def disconnect_all(self, error: MagnetarError) -> None:
        """End the connections of all clients."""
        for connection in [*self._connections.values()]:
            connection.client.end(error)

    def _queue(self, number: int, event: Event) -> None:
        if not self.is_open:
            return
        if not self._events_bytes:
            asyncio.get_running_loop().call_soon(self._flush)
        event.connection = number
        self._events.append(event)
        self._events_bytes += event.size_bytes
        if self._events_bytes >= REQUEST_BYTES:
            self._flush()

    def _flush(self) -> None:
        events, size_bytes = self._events, self._events_bytes
        self._events, self._events_bytes = [], 0
        if size_bytes and self.is_open and not self.offer(events):
            self._pending_bytes += size_bytes
            request = Request(mqtt_events=encode_events(events))
            self.request(request, lambda _response: self._release(size_bytes))

    def _release(self, size_bytes: int) -> None:
        self._pending_bytes -= size_bytes
        if self._paused and self._pending_bytes < MAX_PENDING_BYTES // 2:
            paused, self._paused = self._paused, {}
            for client in paused:
                client.resume()

    def _remove_if_finished(self, number: int, connection: LinkedConnection) -> None:
        if connection.is_finished and self._connections.pop(number, None) is not None:
            self._release(connection.held_bytes)

    @property
    @override
    def is_busy(self) -> bool:
        return super().is_busy or bool(self._connections or self._opened)

    @property
    def has_new_clients(self) -> bool:
        """Whether a client waits for an owner, to send its CONNECT."""
        return bool(self._opened)

    @override
    async def find_owner(self, unreachable: str) -> str:
        return await self._find_owner(unreachable)

    @override
    def opening(self) -> Open:
        self._last_stream += 1
        return Open(mqtt_topic=self._topic, mqtt_link=self._id, mqtt_stream=self._last_stream)

    @override
    def opened(self, response: Response) -> None:
        self._cancel_timer()
        for number, connection in self._connections.items():
            if (event := connection.first_event()) is not None:
                self._queue(number, event)
        self._opened.wake()

    @override
    def received(self, response: Response) -> None:
        self.delivered(OwnerEvents(decode_events(response.mqtt_events)))

    @override
    def delivered(self, response: Unencoded) -> None:
        assert isinstance(response, OwnerEvents)
        connections = self._connections
        for event in response.events:
            if (connection := connections.get(number := event.connection)) is None:
                if event.kind == Event.HANDED_OFF:
                    self._was_handed_off = True
                elif event.kind == Event.DISCONNECT and not number:
                    self._end_all(Refusal(ReasonCode(event.reason), event.problem))
            elif connection.state is State.SUSPENDED and event.kind == Event.RESUME:
                held_bytes = connection.held_bytes
                for one in connection.resumed():
                    self._queue(number, one)
                self._release(held_bytes)
            else:
                connection.received(event)
                if connection.has_ended:
                    self._remove_if_finished(number, connection)

    @override
    def broken(self, error: MagnetarError) -> None:
        """Suspend the connections, and end those that cannot be resumed."""
        was_handed_off, self._was_handed_off = self._was_handed_off, False
        self._pending.clear()
        self._events, self._events_bytes = [], 0
        for connection in [*self._connections.values()]:
            connection.suspend(was_handed_off)
            if connection.state is State.NOT_RESUMABLE:
                connection.client.end(ConnectionFailed(f"{error}; connect again"))
        self._pending_bytes = sum(one.held_bytes for one in self._connections.values())
        self._release(0)
        timeout = ConnectionFailed(
            f"{self._topic} has had no reachable owner for {self._timeout_s:g} s (setting"
            " mqtt.login_timeout_s); connect again, to another broker if you can"
        )
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._timeout_s, partial(self._end_all, timeout))

    @override
    def ended(self, error: MagnetarError) -> None:
        self._end_all(ConnectionFailed(f"{error}; connect again"))
        self._opened.wake()

    def _end_all(self, error: MagnetarError) -> None:
        self._cancel_timer()
        connections, self._connections, self._paused = self._connections, {}, {}
        self._pending_bytes = 0
        for connection in connections.values():
            connection.client.end(error)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
