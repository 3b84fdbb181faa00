"""The port for MQTT clients."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import override

from broker.protocols.handler import HandlerContext
from broker.protocols.mqtt.connection import MqttConnection
from broker.protocols.tcp_port import TcpHandler
from metadata.brokers import MQTT


class MqttHandler(TcpHandler):
    """Listens on the MQTT port, and creates an `MqttConnection` per client."""

    protocol = MQTT

    @override
    def connection_factory(self, context: HandlerContext) -> Callable[[], asyncio.Protocol]:
        return partial(MqttConnection, context.broker, self.connections)
