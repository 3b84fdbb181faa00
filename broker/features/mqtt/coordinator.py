"""Connects the parts that serve one topic's MQTT sessions, and runs their tasks."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from typing import Final, NoReturn

from broker.cluster.links.link_pb2 import Request, Response
from broker.cluster.links.session import LinkSession
from broker.features.mqtt.clients import Clients
from broker.features.mqtt.context import MqttContext, MqttHost
from broker.features.mqtt.delivery import Delivery
from broker.features.mqtt.events_pb2 import Event, Events
from broker.features.mqtt.intake import Intake
from broker.features.mqtt.journal import Journal, RemoteConnection
from broker.features.mqtt.reasons import Reason
from broker.features.mqtt.routing import Routing
from broker.features.mqtt.store import MqttStore
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.runtime.clock import yield_to_loop

RETRY_S: Final = 1.0
MAX_RESPONSE_BYTES: Final = 1 << 20

_log = logging.getLogger(__name__)


class MqttCoordinator:
    """Serves the MQTT sessions of one topic at its owner. Creating it starts its tasks."""

    def __init__(self, host: MqttHost, store: MqttStore, context: MqttContext) -> None:
        self._host = host
        self._store = store
        self._clock = context.clock
        self._journal = journal = Journal(host, store)
        self._delivery = delivery = Delivery(host, store, context, journal, self.commit)
        self._routing = Routing(host, store, context, journal, delivery)
        self.intake = Intake(host, context, self._report)
        self.clients = Clients(store, context, journal, delivery, self.intake, self.commit)
        self.links: dict[LinkSession, None] = {}
        self.problem = ""
        """Why the log cannot be read now."""
        self._has_messages, self._is_loaded = asyncio.Event(), asyncio.Event()
        self._reported_ordinal = 0
        self.is_closed = False
        self._tasks = [
            self._spawn(self.intake.run(), "MQTT intake"),
            self._spawn(self._route(host.log.end_ordinal), "MQTT routing"),
            self._spawn(self._read_for_sessions(), "MQTT reads"),
            self._spawn(self.clients.subscribing.system_topics.run(self.commit), "MQTT figures"),
        ]

    @property
    def connections(self) -> int:
        """The number of connected clients, at all brokers."""
        return len(self._delivery.online)

    @property
    def consumers(self) -> int:
        """The number of connected clients that have a subscription."""
        return len(self._delivery.consumers)

    @property
    def in_use(self) -> bool:
        """Whether links, pending messages or wills keep the topic loaded."""
        return bool(self.links or self.intake.pending_bytes) or self.clients.has_wills

    def wake(self) -> None:
        """Start routing, because the log has new messages."""
        self._has_messages.set()

    def follow_policies(self) -> None:
        """Apply the topic's new dispatch rates."""
        if not self.is_closed:
            self._delivery.follow_policies()
            self.commit()

    def read_again(self) -> None:
        """Drop the cached messages, because compaction may have erased some."""
        self._delivery.clear_cache()
        self._routing.clear_unread()

    def maintain(self) -> None:
        """Close an idle producer, drop expired retained messages, and store the routed ordinal."""
        if not self.connections:
            self.intake.close_if_idle()
        self.clients.subscribing.remove_expired_retained()
        self._journal.commit(always_write=self._store.durable_ordinal < self._store.routed_ordinal)

    def close(self, error: MagnetarError) -> None:
        """Cancel the tasks and timers, and end all links with `error`."""
        self.is_closed = True
        for task in self._tasks:
            task.cancel()
        for link in [*self.links]:
            link.end(error)
        self.clients.close()
        self._delivery.close()

    async def accept(self, link: LinkSession) -> BrokerLink:
        """Return a link's handler, once the messages of the previous owner are routed (T1).

        Raises ConnectionFailed if the topic is on standby.
        """
        if self._host.standby:
            raise ConnectionFailed(f"{self._host.name}: {self._host.standby}")
        self.links[link] = None
        try:
            await self._is_loaded.wait()
        except asyncio.CancelledError:
            del self.links[link]
            raise
        return BrokerLink(self, link)

    def commit(self) -> None:
        """Send queued messages to the clients that have room, and write the pending changes."""
        self._delivery.flush()
        self._journal.commit()

    def _report(self) -> None:
        self.intake.report(max(self._store.routed_ordinal, self._reported_ordinal))
        self.commit()

    def _spawn(self, work: Coroutine[object, object, None], name: str) -> asyncio.Task[None]:
        def on_done(task: asyncio.Task[None]) -> None:
            if not task.cancelled():
                _log.error("%s: %s failed", self._host.name, name, exc_info=task.exception())
                self._host.fail(ConnectionFailed(f"{name} failed; see the owner's log"))

        task = asyncio.create_task(work, name=name)
        task.add_done_callback(on_done)
        return task

    async def _wait_after(self, error: MagnetarError) -> None:
        if self.problem != (problem := f"MQTT clients wait for the log: {error}"):
            _log.warning("%s: %s", self._host.name, problem)
        self.problem = problem
        await self._clock.sleep(RETRY_S)
        self.problem = ""

    async def _route(self, loaded_ordinal: int) -> NoReturn:
        fetcher = self._host.open_fetcher()
        while True:
            self._has_messages.clear()
            end = fetcher.readable_end(True)
            try:
                has_more = await self._routing.route_next() and self._store.routed_ordinal < end
            except MagnetarError as error:
                await self._wait_after(error)
                continue
            if not has_more:  # a restored log may end with unused ordinals
                self._reported_ordinal = end
                if end >= loaded_ordinal and not self._is_loaded.is_set():
                    self._is_loaded.set()
                    self.clients.loaded()
            self._report()
            await (yield_to_loop() if has_more else self._has_messages.wait())

    async def _read_for_sessions(self) -> NoReturn:
        delivery = self._delivery
        while True:
            while not delivery.needs_log:
                await delivery.log_needed.wait()
            sessions, delivery.needs_log = delivery.needs_log, {}
            failure = None
            for session in sessions:
                try:
                    if not session.queue:
                        await self._routing.catch_up(session)
                        self.commit()
                    if missing := delivery.missing(session):
                        await self._routing.load(missing)
                except MagnetarError as error:
                    failure = error
                delivery.wake(session)
                self.commit()
                await yield_to_loop()
            if failure is not None:
                await self._wait_after(failure)


class BrokerLink:
    """Serves the connections of one broker. They end with its link."""

    def __init__(self, coordinator: MqttCoordinator, link: LinkSession) -> None:
        self._coordinator = coordinator
        self._link = link
        self._connections: dict[int, RemoteConnection] = {}

    async def handle(self, request: Request) -> Response:
        """Handle a request's events. It first waits while too many messages are pending."""
        await self._coordinator.intake.until_room()
        connections, handle = self._connections, self._coordinator.clients.handle
        for event in Events.FromString(request.mqtt_events).events:
            number, kind = event.connection, event.kind
            if kind == Event.CONNECT:
                connections[number] = RemoteConnection(self._send, number, event.connect.client_id)
            handle(
                connections.pop(number) if kind == Event.DISCONNECT else connections[number], event
            )
        self._coordinator.commit()
        return Response()

    def _send(self, events: Events) -> None:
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
            self._link.respond(Response(mqtt_events=part.SerializeToString()))

    def close(self) -> None:
        """Disconnect the link's clients as if their connections had broken."""
        coordinator = self._coordinator
        del coordinator.links[self._link]
        if coordinator.is_closed:
            return
        lost = Event(kind=Event.DISCONNECT, reason=Reason.UNSPECIFIED_ERROR)
        for connection in self._connections.values():
            coordinator.clients.handle(connection, lost)
        coordinator.commit()
