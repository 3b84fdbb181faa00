"""A producer that is pinned to one broker, without the SDK's lookups and retries."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import grpc

from magnetar.entry import encode_batch
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.broker_pb2_grpc import BrokerStub
from tests.chaos.cluster import Node
from tests.chaos.waiting import LIMIT_S, FaultMissed
from tests.chaos.workload.history import History, Kind, payload_of

TOPIC: Final = "ordered"


class PinnedProducer:
    """Publishes into the workload's history, so that the checkers cover its receipts too."""

    def __init__(self, stub: BrokerStub, token: str, history: History, topic: str) -> None:
        self._stub, self._history, self._topic = stub, history, topic
        self._options = {
            "timeout": 3 * LIMIT_S,
            "metadata": [("authorization", f"Bearer {token}")] if token else [],
        }
        self._name = f"pinned-{time.monotonic_ns()}"
        self._sent = 0

    async def open(self) -> bool:
        self._call = self._stub.Produce(**self._options)
        opening = pb.OpenProducer(topic=self._topic, producer_name=self._name)
        await self._call.write(pb.ProduceRequest(open=opening))
        return (await self._call.read()).HasField("opened")

    async def open_at_owner(self) -> None:
        if not (await self.open() and await self.publish()):
            raise FaultMissed("the topic moved before the fault began")

    async def publish(self) -> bool:
        """Publish one message, and return whether the broker confirms it."""
        message = f"{self._name} {self._sent}"
        batch = encode_batch(
            self._name, self._sent, [payload_of(message)], publish_time_ms=int(time.time() * 1000)
        )
        self._sent += 1
        self._history.record(Kind.SENT, self._topic, message)
        if self._call.done():
            return False
        try:
            await self._call.write(pb.ProduceRequest(batches=[batch]))
            while (reply := await self._call.read()) and not reply.HasField("error"):
                for receipt in reply.receipts:
                    if receipt.HasField("error"):
                        return False
                    place = receipt.ledger_id, receipt.entry_id, 0
                    self._history.record(Kind.CONFIRMED, self._topic, message, place)
                    return True
        except grpc.aio.AioRpcError:
            pass
        return False


@asynccontextmanager
async def pinned(
    broker: Node, token: str, history: History, topic: str = TOPIC
) -> AsyncIterator[PinnedProducer]:
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    async with grpc.aio.insecure_channel(f"{broker.host}:{broker.port}", options) as channel:
        yield PinnedProducer(BrokerStub(channel), token, history, topic)
