"""The port for RabbitMQ's clients."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import override

from broker.protocols.amqp.connection import AmqpConnection
from broker.protocols.handler import HandlerContext
from broker.protocols.tcp_port import TcpHandler
from metadata.brokers import AMQP


class AmqpHandler(TcpHandler):
    """Listens on the AMQP port, and creates an `AmqpConnection` per client."""

    protocol = AMQP

    @override
    def connection_factory(self, context: HandlerContext) -> Callable[[], asyncio.Protocol]:
        return partial(AmqpConnection, context, self.connections)
