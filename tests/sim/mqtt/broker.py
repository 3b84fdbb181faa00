"""A simulated broker that also runs the handler of MQTT."""

import asyncio
from collections import deque
from dataclasses import replace

from broker.features.mqtt.reasons import ReasonCode, reason_of
from broker.protocols.mqtt.connection import MqttConnection
from broker.service.context import BrokerContext
from magnetar.errors import MagnetarError
from magnetar.runtime.network import Address
from tests.sim.mqtt.history import MqttHistory
from tests.sim.network import Side
from tests.sim.pulsar.broker import Transport
from tests.sim.queues.broker import LinkedBroker

MQTT_PORT = 1883


class PausingTransport(Transport):
    """It holds back what arrives while reading is paused, the end of the stream included."""

    def __init__(self, link: Side, connection: MqttConnection, history: MqttHistory) -> None:
        super().__init__(link)
        self._history = history
        self._connection = connection
        self._arrived: deque[bytes | None] = deque()
        self._is_paused = False

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        asyncio.get_running_loop().call_soon(self._read)

    def arrive(self, data: memoryview | None = None) -> None:
        self._arrived.append(data and bytes(data))
        self._read()

    def note_lost(self) -> None:
        self._history.lost_sockets.add(self._link.link)

    def _read(self) -> None:
        connection = self._connection
        while self._arrived and (connection.closed or not self._is_paused):
            data = self._arrived.popleft()
            if not (data or connection.closed):
                self.note_lost()
            connection.data_received(data) if data else connection.connection_lost(None)


class WatchedConnection(MqttConnection):
    def end(self, error: MagnetarError) -> None:
        """A CONNECT that its client has given up can still arrive, and take the next one over."""
        if not self.closed and reason_of(error) is ReasonCode.SESSION_TAKEN_OVER:
            self._transport.note_lost()
        super().end(error)


class MqttBroker(LinkedBroker):
    def adjusted(self, context: BrokerContext) -> BrokerContext:
        settings = replace(context.settings, mqtt=self.world.limits)
        return replace(super().adjusted(context), settings=settings)

    async def main(self) -> None:
        await super().main()
        await self.network.listen(Address(self.name, MQTT_PORT), self._accept_device)

    def _accept_device(self, link: Side):
        connection = WatchedConnection(self.broker, set())
        connection.connection_made(transport := PausingTransport(link, connection, self.world.mqtt))
        return transport.arrive, transport.arrive
