"""A broker behind gRPC on loopback, and a client that sends raw frames."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc

from broker.protocols.rpc.service import BrokerService
from magnetar.runtime.network import Address
from magnetar.wire.options import CLIENT_OPTIONS, SERVER_OPTIONS
from tenants.policies import TopicPolicies
from tests.broker.world import NO_POLICIES, Node, World


class Served:
    """A broker and its port."""

    def __init__(self, node: Node, server: grpc.aio.Server, service: BrokerService) -> None:
        self.node = node
        self.server = server
        self.service = service
        self.address = str(node.broker.address)
        self.url = f"magnetar://{self.address}"


@asynccontextmanager
async def served(
    made: World, name: str = "b1", policies: TopicPolicies = NO_POLICIES, **settings: Any
) -> AsyncIterator[Served]:
    server = grpc.aio.server(options=SERVER_OPTIONS)
    port = server.add_insecure_port("127.0.0.1:0")
    node = await made.broker(name, policies, address=Address("127.0.0.1", port), **settings)
    service = BrokerService(node.broker, "cluster", relays=10)
    server.add_generic_rpc_handlers((service.handlers(),))
    await server.start()
    try:
        yield Served(node, server, service)
    finally:
        try:
            await made.stop(node)
        finally:
            await server.stop(None)


class RawStream:
    """A gRPC stream that sends and receives raw frames."""

    def __init__(self, channel: grpc.aio.Channel, method: str) -> None:
        self._call: Any = channel.stream_stream(f"/magnetar.v1.Broker/{method}")()

    async def write(self, frame: bytes) -> None:
        await self._call.write(frame)

    async def read(self) -> bytes:
        frame = await self._call.read()
        assert isinstance(frame, bytes), "the stream ended"
        return frame

    async def ended(self) -> bool:
        return await self._call.read() is grpc.aio.EOF


@asynccontextmanager
async def channel_to(broker: Served) -> AsyncIterator[grpc.aio.Channel]:
    async with grpc.aio.insecure_channel(broker.address, options=CLIENT_OPTIONS) as channel:
        yield channel
