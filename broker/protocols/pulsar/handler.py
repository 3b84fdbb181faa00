"""The port for Pulsar's clients."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from broker.protocols.handler import HandlerContext
from broker.protocols.pulsar.connection import PulsarConnection
from broker.protocols.pulsar.consumers import Seeks
from broker.protocols.pulsar.index_support import Guesses
from broker.protocols.tcp_port import TcpHandler
from metadata.brokers import PULSAR


class PulsarHandler(TcpHandler):
    """Listens on the Pulsar port, and creates a `PulsarConnection` per client."""

    protocol = PULSAR

    def connection_factory(self, context: HandlerContext) -> Callable[[], asyncio.Protocol]:
        return partial(PulsarConnection, context, Seeks(), Guesses(), self.connections)
