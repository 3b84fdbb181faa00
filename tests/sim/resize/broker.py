"""A simulated broker with the administration that resizing needs, and a link to another site."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

from broker.api.requests import SYSTEM, Access
from broker.service.administration.partitions.local_operations import LocalOperations
from broker.service.administration.partitions.partitioned_operations import PartitionedOperations
from broker.service.administration.partitions.resizing import Resizing
from broker.service.administration.routing import OwnerUnreachable, Routing
from broker.service.administration.subscriptions.subscribing import PartitionSubscribing
from broker.topic.replication.link import TopicShape
from magnetar.errors import ConnectionFailed, TopicNotFound
from magnetar.runtime.network import Address
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_error, to_exception
from metadata.layouts import Layout
from tests.sim import messages
from tests.sim.broker_process import BROKER_PORT, BrokerProcess, ClientConnection
from tests.sim.network import Side, SimNetwork
from tests.sim.sites.broker import SiteBroker, WideLink

ADMIN_PORT = 6651
CALL_TIMEOUT_S = 3.0


@dataclass(frozen=True, slots=True)
class Request:
    """A call that runs `work` in the broker that receives it."""

    work: Callable[[ResizeBroker], Awaitable[Any]]


@dataclass(frozen=True, slots=True)
class OpenPartition:
    topic: str
    name: str
    epoch: int
    access: Access


async def call(network: SimNetwork, address: Address, work: Callable[..., Awaitable[Any]]) -> Any:
    inbox: asyncio.Queue[Any] = asyncio.Queue()
    try:
        link = await network.connect(address, inbox.put_nowait, lambda: inbox.put_nowait(None), 0.5)
    except ConnectionFailed as error:
        raise OwnerUnreachable(str(error)) from None
    link.send_object(Request(work))
    try:
        async with asyncio.timeout(CALL_TIMEOUT_S):
            response = await inbox.get()
    except TimeoutError:
        response = None
    finally:
        link.close()
    if response is None:
        raise ConnectionFailed("no answer")
    if isinstance(response, messages.Ended):
        raise response.error
    return response.result


class RemoteOperations:
    """Another broker's `PartitionOperations`."""

    def __init__(self, network: SimNetwork, address: str) -> None:
        self._call = partial(call, network, Address.parse(address))

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        return lambda *arguments: self._call(
            lambda there: getattr(there.operations, method)(*arguments)
        )


class Connection(ClientConnection):
    def on_message(self, message: Any) -> None:
        match message:
            case Request():
                self._start(self._respond(message))
            case OpenPartition():
                self._start(self._open_partition(message))
            case Layout():
                if self._producer is not None:
                    self._producer.set_layout(message)
            case _:
                super().on_message(message)

    async def _respond(self, request: Request) -> None:
        self._link.send_object(messages.PeerResponse(await request.work(self._process)))

    async def _open_partition(self, message: OpenPartition) -> None:
        producer = self._producer = await self._broker.open_producer(
            SYSTEM,
            message.topic,
            message.name,
            message.epoch,
            lambda receipts: self._link.send_object(messages.Receipts(receipts)),
            self._end,
            message.access,
        )
        if self._closed:
            producer.close()
        opened = producer.producer_epoch, producer.last_sequence_id, producer.topic_created_ms
        self._link.send_object(messages.PeerResponse(opened))


class ResizeBroker(SiteBroker):
    async def main(self) -> None:
        await BrokerProcess.main(self)
        broker = self.broker
        self.operations = LocalOperations(broker, self.store, self.clock)
        routing = Routing(
            broker,
            self,
            lambda address: SimpleNamespace(operations=RemoteOperations(self.network, address)),
            self.clock,
            broker.catalog.partitions_of,
        )
        operations = PartitionedOperations(broker, self.store, routing)
        subscribing = PartitionSubscribing(operations, broker.topic_subscriptions)
        broker.topic_subscriptions.subscribe = subscribing.join
        self.resizing = Resizing(broker, self.store, routing, operations, subscribing)
        broker.spawn(operations.resume_forever(), "unfinished operations")
        await self._wide.listen(Address(self._port.name, BROKER_PORT), self._accept_peer)
        await self._wide.listen(Address(self._port.name, ADMIN_PORT), self._accept)

    def _accept(self, link: Side):
        connection = Connection(self, link)
        return connection.on_message, connection.on_closed

    # --- the `Dialer`

    async def create_topic(self, peer: str, shape: TopicShape) -> None:
        await self.share_layout(peer, shape)

    async def has_deleted(self, peer: str, topic: str, created_ms: int) -> bool:
        return True

    async def share_layout(self, peer: str, shape: TopicShape) -> None:
        layout = shape.layout or Layout(shape.partitions)
        await call(
            self._wide,
            Address(f"{peer}-b{self._random.randrange(2)}", ADMIN_PORT),
            lambda there: there.resizing.follow_peer(shape.name, layout, shape.partitions),
        )

    def failure_since(self, peer: str, time_s: float) -> str:
        return ""

    async def may_send(self, peer: str, topic: str) -> bool:
        async def has_messages(there: ResizeBroker) -> bool:
            try:
                return bool((await there.broker.existing_topic(topic)).log.managed.entries)
            except TopicNotFound:
                return False

        address = Address(f"{peer}-b{self._random.randrange(2)}", ADMIN_PORT)
        return await call(self._wide, address, has_messages)

    async def open(self, opening: pb.OpenReplication) -> tuple[WideLink, pb.ReplicateReply]:
        link, reply = await super().open(opening)
        if reply.HasField("error"):
            link.close()
            raise to_exception(reply.error)
        return link, reply

    async def refuse(self, link: WideLink, error: Exception) -> None:
        await link.write(pb.ReplicateReply(error=to_error(error)).SerializeToString())
