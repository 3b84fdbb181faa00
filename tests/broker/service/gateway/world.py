"""Two brokers, and calls of the gRPC service `Messaging` at the one that does not own a topic."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import grpc
import pytest

from broker.node import BrokerNode
from magnetar import Client, InitialPosition
from magnetar.wire import messaging_pb2 as pb
from magnetar.wire.messaging_pb2_grpc import MessagingStub
from tests.support.cluster import InProcessCluster

TOPIC = "persistent://public/default/orders"
WAIT_MS = 30_000
KEEP_ALL = {"retention_minutes": -1, "retention_bytes": -1}


class Caller:
    """Calls one broker, with `topic` and the subscription `s` as defaults."""

    def __init__(
        self, node: BrokerNode, channel: grpc.aio.Channel, authorization: str = ""
    ) -> None:
        self.node = node
        self.channel = channel
        self.stub = MessagingStub(channel)
        self.topic = TOPIC
        self.metadata = [("authorization", authorization)] if authorization else []

    def acting_as(self, authorization: str, topic: str) -> Caller:
        other = Caller(self.node, self.channel, authorization)
        other.topic = topic
        return other

    async def call(self, method: str, **fields):
        request = getattr(pb, f"{method}Request")(**{"topic": self.topic, **fields})
        if method != "Publish" and "subscription" not in fields:
            request.subscription = "s"
        return await getattr(self.stub, method)(request, metadata=self.metadata)

    async def publish(self, *messages: bytes | dict, **fields) -> list[pb.PublishResult]:
        given = [{"payload": one} if isinstance(one, bytes) else one for one in messages]
        return [*(await self.call("Publish", messages=given, **fields)).results]

    async def receive(self, **fields) -> list[pb.ReceivedMessage]:
        fields = {"max_messages": 100, "wait_ms": WAIT_MS, **fields}
        return [*(await self.call("Receive", **fields)).messages]

    async def receive_all(self, count: int, **fields) -> list[pb.ReceivedMessage]:
        found = []
        while len(found) < count:
            found += (more := await self.receive(**fields))
            assert more, f"got {len(found)} of {count}"
        return found

    async def settle(self, messages, method: str = "Acknowledge", **fields) -> None:
        await self.call(method, ack_ids=[one.ack_id for one in messages], **fields)


class Pair:
    """`near` owns TOPIC (or its first partition) once it is created, and `far` does not."""

    def __init__(self, made: InProcessCluster, callers: list[Caller], client: Client) -> None:
        self.machine = made
        self.near, self.far = callers
        self.client = client
        self.admin = client.admin

    async def create(self, partitions: int = 0, **policies) -> None:
        await self.admin.topics.create(TOPIC, partitions)
        await self.admin.policies.set(KEEP_ALL | policies, topic=TOPIC)
        await self.stored()
        if not self.near.node.broker.registry.get(TOPIC + "-partition-0" * bool(partitions)):
            self.near, self.far = self.far, self.near

    async def stored(self) -> list[bytes]:
        found = []
        async with await self.client.create_reader(TOPIC, InitialPosition.Earliest) as reader:
            while await reader.has_message_available():
                found += [one.data for one in await reader.read_many()]
        return found

    async def backlog(self) -> int:
        return (await self.admin.subscriptions.stats(TOPIC, "s")).backlog_messages


@asynccontextmanager
async def pair(seed: int = 1, client_options: dict | None = None, **options) -> AsyncIterator[Pair]:
    async with InProcessCluster(seed=seed) as made, AsyncExitStack() as stack:
        callers = []
        for name in ("b1", "b2"):
            node = await stack.enter_async_context(made.broker(name, **options))
            channel = await stack.enter_async_context(grpc.aio.insecure_channel(str(node.address)))
            callers.append(Caller(node, channel))
        url = "magnetar://" + ",".join(str(one.node.address) for one in callers)
        client = await stack.enter_async_context(Client(url, **(client_options or {})))
        yield Pair(made, callers, client)


async def refused(call, code: str, text: str = "") -> None:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    assert (raised.value.code().name, text in raised.value.details()) == (code, True), raised.value


def waiting_pulls(*callers: Caller) -> int:
    return sum(topic.pulls.calls for one in callers for topic in one.node.broker.registry.all())
