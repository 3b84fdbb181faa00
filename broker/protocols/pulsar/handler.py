"""The port for Pulsar's clients."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import override

from broker.protocols.handler import HandlerContext
from broker.protocols.pulsar.connection import PulsarConnection
from broker.protocols.pulsar.consumers import MAX_SEEKS, Seeks
from broker.protocols.pulsar.index_support import MAX_GUESSES, Guesses
from broker.protocols.tcp_port import TcpHandler
from metadata.brokers import PULSAR


class PulsarHandler(TcpHandler):
    """Listens on the Pulsar port, and creates a `PulsarConnection` per client."""

    protocol = PULSAR

    @override
    def connection_factory(self, context: HandlerContext) -> Callable[[], asyncio.Protocol]:
        seeks, guesses = Seeks(MAX_SEEKS), Guesses(MAX_GUESSES)
        return partial(PulsarConnection, context, seeks, guesses, self.connections)
