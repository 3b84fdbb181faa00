"""A consumer that stays with one broker, without lookups, reconnects or resends.

So every delivery and every response that it gets comes from that broker.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc

from magnetar.entry import EntryView, Formats, parse_prefix
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.broker_pb2_grpc import BrokerStub

PERMITS = 1_000
RESPONSE_TIMEOUT_S = 60.0
ACKNOWLEDGEMENT = 1
"""The request id of the only acknowledgement."""


class RawConsumer:
    """A consumer that can acknowledge once, for all the messages that it has received."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._given: list[pb.Delivery] = []

    async def receive(self, count: int) -> list[bytes]:
        """Wait for at least `count` messages, and return all payloads in order."""
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            while len(payloads := self._payloads()) < count:
                reply = await self._call.read()
                assert reply is not grpc.aio.EOF and not reply.HasField("error"), reply
                self._given += reply.deliveries
        return payloads

    def _payloads(self) -> list[bytes]:
        return [
            bytes(payload)
            for delivery in self._given
            for payload in EntryView(parse_prefix(delivery.entry)[1]).payloads()
        ]

    async def acknowledge_all(self) -> None:
        """Send the acknowledgement. `acknowledged` returns the broker's response."""
        individual = [
            pb.Position(ledger_id=one.ledger_id, entry_id=one.entry_id, batch_index=-1)
            for one in self._given
        ]
        request = pb.Acknowledge(request_id=ACKNOWLEDGEMENT, individual=individual)
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # the stream has ended
            await self._call.write(pb.ConsumeRequest(acknowledge=[request]))

    async def acknowledged(self) -> bool:
        """Return whether the broker confirms the acknowledgement before the stream ends."""
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                while (reply := await self._call.read()) is not grpc.aio.EOF:
                    if reply.HasField("error"):
                        return False
                    for done in reply.done:
                        return not done.HasField("error")
        except grpc.aio.AioRpcError:
            pass
        return False


@asynccontextmanager
async def raw_consumer(
    address: str, topic: str, subscription_type: pb.SubscriptionType.ValueType
) -> AsyncIterator[RawConsumer]:
    """Open a consumer of the subscription `s` at the earliest message, and assert success."""
    async with grpc.aio.insecure_channel(address) as channel:
        call: Any = BrokerStub(channel).Consume()
        opening = pb.OpenConsumer(
            entry_formats=Formats.ALL,
            topic=topic,
            subscription="s",
            type=subscription_type,
            durable=True,
            initial_position=pb.EARLIEST,
        )
        await call.write(pb.ConsumeRequest(open=opening))
        reply = await call.read()
        assert reply.HasField("opened"), reply
        await call.write(pb.ConsumeRequest(permits=PERMITS))
        yield RawConsumer(call)
