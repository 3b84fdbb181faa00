"""The processes of the cluster."""

from __future__ import annotations

import asyncio

from magnetar.admin.codec import read
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import BookieInfo, BrokerInfo, BrokerLoad
from magnetar.errors import OperationTimeout
from magnetar.wire import admin_pb2 as pb


class Brokers:
    """`client.admin.brokers`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self) -> tuple[BrokerInfo, ...]:
        """Those alive, by id."""
        request = pb.ListBrokersRequest()
        reply = await invoke(self._transport, "ListBrokers", request, pb.ListBrokersReply)
        return tuple(read(BrokerInfo, one) for one in reply.brokers)

    async def load(self, broker_id: str) -> BrokerLoad:
        """How busy the broker is. Raises ResourceNotFound."""
        request = pb.BrokerRequest(broker_id=broker_id)
        reply = await invoke(self._transport, "GetBrokerLoad", request, pb.BrokerLoadReply)
        return read(BrokerLoad, reply.load)

    async def drain(self, broker_id: str, *, timeout_seconds: float = 300) -> None:
        """Move all topics of the broker to others, and wait until it has none. It gets no new ones
        until it is resumed or restarted.

        Raises ResourceNotFound; ResourceInUse if no other broker can take them; OperationTimeout,
        after which draining goes on.
        """
        request = pb.DrainBrokerRequest(broker_id=broker_id)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_seconds
        while left := (await invoke(self._transport, "DrainBroker", request, pb.CountReply)).count:
            if loop.time() >= deadline_s:
                raise OperationTimeout(
                    f"{broker_id} still has {left:,} topics after {timeout_seconds:g} s and goes on"
                    " draining; its log says why a topic does not move"
                )

    async def resume(self, broker_id: str) -> None:
        """Let a drained broker take topics again. Raises ResourceNotFound."""
        request = pb.DrainBrokerRequest(broker_id=broker_id, resume=True)
        await invoke(self._transport, "DrainBroker", request, pb.CountReply)


class Bookies:
    """`client.admin.bookies`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self) -> tuple[BookieInfo, ...]:
        """All that ever joined, by id, with those that are down now."""
        request = pb.ListBookiesRequest()
        reply = await invoke(self._transport, "ListBookies", request, pb.ListBookiesReply)
        return tuple(read(BookieInfo, one) for one in reply.bookies)
