"""The calls that a broker's gateway makes to that same broker, without gRPC.

They have the frames, the credentials and the handlers of a call from another broker.
"""

import asyncio
import contextvars
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping

from broker.protocols.rpc.service import BrokerService
from magnetar.links.own_broker import Metadata
from magnetar.runtime.network import Address
from magnetar.wire.user_agent import user_agent

_log = logging.getLogger(__name__)


class _Context:
    """The part of gRPC's context that the handlers use."""

    __slots__ = ("_calls", "_metadata", "write")
    write: Callable[[bytes], Awaitable[None]]

    def __init__(self, calls: DirectCalls, metadata: Metadata) -> None:
        self._calls = calls
        self._metadata = metadata

    def peer(self) -> str:
        return self._calls.peer

    def auth_context(self) -> Mapping[str, list[bytes]]:
        return {"transport_security_type": [b"ssl"]} if self._calls.has_tls else {}

    def invocation_metadata(self) -> Metadata:
        return *self._metadata, ("user-agent", self._calls.user_agent)

    def cancelled(self) -> bool:
        """Return False, because a cancellation of the caller interrupts the handler itself."""
        return False


class _MultiplexCall:
    """A `StreamingCall`. In each direction, a writer waits until the previous frame is read."""

    def __init__(self, service: BrokerService, context: _Context) -> None:
        self._requests = asyncio.Queue[bytes](1)
        self._replies = asyncio.Queue[bytes](1)
        context.write = self._replies.put
        self.task = asyncio.create_task(
            service.multiplex(self._frames(), context),
            name="the gateway's streams",
            context=contextvars.Context(),  # it outlives the request that started it
        )
        self.task.add_done_callback(self._ended)

    async def _frames(self) -> AsyncIterator[bytes]:
        while True:
            yield await self._requests.get()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._requests.shutdown(immediate=True)
        self._replies.shutdown()
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("the gateway's streams failed", exc_info=error)

    async def read(self) -> bytes | None:
        try:
            return await self._replies.get()
        except asyncio.QueueShutDown:
            return None

    async def write(self, frame: bytes) -> None:
        try:
            await self._requests.put(frame)
        except asyncio.QueueShutDown:
            raise asyncio.InvalidStateError from None

    def done(self) -> bool:
        return self.task.done()

    def cancel(self) -> None:
        if not self.task.cancelling():  # a second cancellation would interrupt its cleanup
            self.task.cancel()


class DirectCalls:
    """An `OwnBroker`. The calls appear to come from `local`, the address of the broker's port."""

    def __init__(
        self,
        service: BrokerService,
        local: Address,
        advertised: Collection[Address],
        *,
        has_tls: bool,
    ) -> None:
        self._service = service
        self._streaming: set[_MultiplexCall] = set()
        self.addresses = frozenset(map(str, (local, *advertised)))
        self.peer = f"{'ipv6' if ':' in local.host else 'ipv4'}:{local}"
        self.has_tls = has_tls
        self.user_agent = user_agent("")

    async def call(self, method: str, frame: bytes, metadata: Metadata) -> bytes:
        return await self._service.pull_methods[method](frame, _Context(self, metadata))

    def start_multiplex(self, metadata: Metadata) -> _MultiplexCall:
        call = _MultiplexCall(self._service, _Context(self, metadata))
        self._streaming.add(call)
        call.task.add_done_callback(lambda _: self._streaming.discard(call))
        return call

    async def close(self) -> None:
        for call in self._streaming:
            call.cancel()
        await asyncio.gather(*(call.task for call in self._streaming), return_exceptions=True)
