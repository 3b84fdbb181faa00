"""The port for Kafka's clients."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import override

from broker.protocols.handler import HandlerContext
from broker.protocols.kafka.connection import KafkaConnection
from broker.protocols.kafka.produce_turn import ProduceTurn
from broker.protocols.tcp_port import TcpHandler
from metadata.brokers import KAFKA


class KafkaHandler(TcpHandler):
    """Listens on the Kafka port, and creates a `KafkaConnection` per client."""

    protocol = KAFKA

    @override
    def connection_factory(self, context: HandlerContext) -> Callable[[], asyncio.Protocol]:
        return partial(KafkaConnection, context, self.connections, ProduceTurn())
