"""A small cluster in this process, with a producer and a consumer that must stay undisturbed."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from bookie.node import BookieNode
from broker.node import BrokerNode
from magnetar import Client, InitialPosition
from magnetar.ids import BookieId
from magnetar.runtime.network import Address
from magnetar.sending.producer import Producer
from metadata.cluster import read_cluster
from metadata.served.client import MetadataServer
from serverlib.runtime.tcp import TcpNetwork
from tests.support.cluster import ANY_PORT, InProcessCluster
from tests.support.waiting import eventually

BOOKIE = BookieId("bookie-1")
TIMEOUT_S = 60.0


@dataclass
class Nodes:
    """A bookie, a broker and a metadata server, each on its own port."""

    bookie: BookieNode
    broker: BrokerNode
    metadata: Address
    cluster_key: bytes

    @property
    def url(self) -> str:
        return f"magnetar://{self.broker.address}"

    def port_of(self, kind: str) -> Address:
        """Return the address of the "bookie", the "broker" or the "metadata" server."""
        ports = {
            "bookie": self.bookie.address,
            "broker": self.broker.address,
            "metadata": self.metadata,
        }
        return ports[kind]


class GoodStream:
    """Publishes and consumes numbers continuously."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._published = 0
        self._received: list[int] = []
        self._stopping = False

    async def run(self) -> None:
        producer = await self._client.create_producer("good", "good-producer")
        consumer = await self._client.subscribe(
            "good", "all", initial_position=InitialPosition.Earliest
        )
        publishing = asyncio.create_task(self._publish(producer))
        publishing.add_done_callback(lambda task: task.cancelled() or task.exception())
        while not (publishing.done() and len(self._received) >= self._published):
            message = await consumer.receive(timeout_millis=30_000)
            self._received.append(int(message.data))
            await consumer.acknowledge(message)
        await publishing
        assert producer.acknowledged_messages == self._published

    async def _publish(self, producer: Producer) -> None:
        while not self._stopping:
            await producer.send(b"%d" % self._published)
            self._published += 1

    async def moved(self) -> None:
        """Wait until some more messages have been published and received."""
        wanted = self._published + 5
        await eventually(lambda: len(self._received) >= wanted, timeout_s=TIMEOUT_S)

    async def end(self, running: asyncio.Task[None]) -> None:
        """Stop the stream, and assert that no message was lost, repeated or reordered."""
        self._stopping = True
        async with asyncio.timeout(TIMEOUT_S):
            await running
        assert self._received == list(range(self._published))


@asynccontextmanager
async def nodes() -> AsyncIterator[Nodes]:
    """Run a cluster that stores one copy of each entry."""
    async with InProcessCluster(bookies=[BOOKIE], brokers=["b1"], admin_listen=None) as cluster:
        key = (await read_cluster(cluster.sessions["b1"])).cluster_key
        served = MetadataServer(cluster.store, TcpNetwork())
        try:
            metadata = await served.start(ANY_PORT)
            yield Nodes(cluster.bookies[BOOKIE], cluster.brokers["b1"], metadata, key)
        finally:
            await served.stop()


@asynccontextmanager
async def undisturbed() -> AsyncIterator[Nodes]:
    """Run a cluster, and check that a healthy stream works before, during and after the block."""
    async with nodes() as made, Client(made.url) as client:
        stream = GoodStream(client)
        running = asyncio.create_task(stream.run())
        try:
            await stream.moved()
            yield made
            await stream.moved()
            await stream.end(running)
        finally:
            running.cancel()
