"""A simulated broker with links to the owners of queues, and with clients of its own."""

import asyncio
from dataclasses import replace
from functools import partial

from broker.cluster.links.link_pb2 import Request, Response
from broker.service.context import BrokerContext
from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Address
from tests.sim.broker_process import BrokerProcess
from tests.sim.network import Side, SimNetwork
from tests.sim.queues.clients import Clients

LINK_PORT = 6652


class SimStream:
    """The stream of a link, with encoded frames."""

    def __init__(self, network: SimNetwork, address: str, respond, on_broken) -> None:
        self._side: Side | None = None
        self._waiting: list[bytes] = []
        self._task = asyncio.create_task(self._connect(network, address, respond, on_broken))

    async def _connect(self, network: SimNetwork, address: str, respond, on_broken) -> None:
        try:
            self._side = await network.connect(
                Address(address.partition(":")[0], LINK_PORT),
                lambda frame: respond(Response.FromString(frame[0])),
                lambda: on_broken(ConnectionFailed(f"the stream to {address} broke")),
                0.5,
            )
        except ConnectionFailed as error:
            on_broken(error)
            return
        for frame in self._waiting:
            self._side.send_object((frame,))

    def send(self, request: Request) -> None:
        if self._side is None:
            self._waiting.append(request.SerializeToString())
        else:
            self._side.send_object((request.SerializeToString(),))

    def close(self) -> None:
        self._task.cancel()
        if self._side is not None:
            self._side.close()


class LinkedBroker(BrokerProcess):
    def adjusted(self, context: BrokerContext) -> BrokerContext:
        return replace(context, open_link=partial(SimStream, self.network))

    async def main(self) -> None:
        await super().main()
        await self.network.listen(Address(self.name, LINK_PORT), self._accept_link)

    def _accept_link(self, side: Side):
        session = self.broker.parts.link_server.accept(
            lambda response: side.send_object((response.SerializeToString(),))
        )
        return lambda frame: session.send(Request.FromString(frame[0])), session.close


class QueueBroker(LinkedBroker):
    async def main(self) -> None:
        await super().main()
        Clients(self).start()
