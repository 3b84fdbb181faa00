"""A simulated broker that also runs the handler of Pulsar's protocol."""

from broker.protocols.handler import HandlerContext
from broker.protocols.pulsar.connection import PulsarConnection
from magnetar.runtime.network import Address
from tests.sim.compaction.world import CompactingBroker
from tests.sim.network import Side

PULSAR_PORT = 6655


class Transport:
    """The part of `asyncio.Transport` that a connection uses. Its buffer is never full."""

    def __init__(self, link: Side) -> None:
        self._link = link
        self.write = link.send_object
        self.close = self.abort = link.close

    def get_extra_info(self, _name: str) -> None:
        return None

    def set_write_buffer_limits(self, _high: int) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return not self._link.open


class PulsarBroker(CompactingBroker):
    async def main(self) -> None:
        await super().main()
        context = HandlerContext("", self.broker, None, (), None)

        def accept(link: Side):
            connection = PulsarConnection(context, {}, {}, set())
            connection.connection_made(Transport(link))
            return connection.data_received, lambda: connection.connection_lost(None)

        await self.network.listen(Address(self.name, PULSAR_PORT), accept)
