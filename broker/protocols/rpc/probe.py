"""Checks over gRPC whether another broker is alive, and tells a busy one from a frozen one.

gRPC's own threads complete the HTTP/2 handshake of a connection, so a handshake proves that the
process runs. Only a reply to Hello proves that its event loop does.
"""

import asyncio
from contextlib import suppress
from typing import Any, Final

import grpc

from broker.cluster.ownership.ownership import ProbeResult
from broker.protocols.rpc.peer_channels import OpenChannel, plain_channel
from broker.protocols.rpc.relay import SERVICE
from magnetar.runtime.network import Address
from magnetar.wire import broker_pb2 as pb

ATTEMPTS: Final = 2
"""A dying process accepts a connection and then resets it. Only the next one is refused."""
WAIT_STEPS: Final = 3
"""A probe waits in steps, so that a pause of this process uses up only one of them."""
HUNG_AFTER_S: Final = 15.0
"""How long a running process may leave a Hello unanswered before its event loop counts as hung.

A busy broker first serves the calls of clients, which wait for up to 5 s. A client's operation
lasts for 30 s, which must include the takeover.
"""


class _Hello:
    """A Hello call without a deadline, on its own connection. Cancel `reply` to end it."""

    def __init__(self, open_channel: OpenChannel, address: Address) -> None:
        self.sent_s = asyncio.get_running_loop().time()
        self._channel: grpc.aio.Channel | None = None
        self.reply = asyncio.create_task(self._call(open_channel, address), name=f"probe {address}")
        self.reply.add_done_callback(lambda task: task.cancelled() or task.exception())

    @property
    def state(self) -> grpc.ChannelConnectivity | None:
        """The state of the connection, which does not depend on this process's event loop."""
        return None if self._channel is None or self.reply.done() else self._channel.get_state()

    async def wait(self, timeout_s: float) -> None:
        for _ in range(WAIT_STEPS):
            if not self.reply.done():
                await asyncio.wait([self.reply], timeout=timeout_s / WAIT_STEPS)
        for _ in range(WAIT_STEPS):
            if self.state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:  # its cause is on the way
                await asyncio.wait([self.reply], timeout=timeout_s / WAIT_STEPS)

    async def _call(self, open_channel: OpenChannel, address: Address) -> pb.HelloReply:
        async with open_channel(str(address)) as channel:
            self._channel = channel
            channel.get_state(try_to_connect=True)
            hello: Any = channel.unary_unary(f"/{SERVICE}/Hello")
            return pb.HelloReply.FromString(await hello(b""))


class GrpcProbe:
    """Probes a broker by calling Hello on a new connection."""

    def __init__(self, open_channel: OpenChannel = plain_channel) -> None:
        self._open_channel = open_channel
        self._unanswered: dict[Address, _Hello] = {}
        """The oldest open call to each busy broker. It ends with its reply or its connection."""

    async def probe(self, address: Address, timeout_s: float) -> ProbeResult:
        """Return ALIVE, REFUSED if the connection was refused, or SILENT for any other failure."""
        for _ in range(ATTEMPTS):
            try:
                return await self._attempt(address, timeout_s)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    break
                if "refused" in (error.details() or "").lower():
                    return ProbeResult.REFUSED
        return ProbeResult.SILENT

    async def is_ready(self, address: Address, timeout_s: float) -> bool:
        with suppress(grpc.aio.AioRpcError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                return (await _Hello(self._open_channel, address).reply).ready
        return False

    async def close(self) -> None:
        replies = [hello.reply for hello in self._unanswered.values()]
        for reply in replies:
            reply.cancel()
        await asyncio.gather(*replies, return_exceptions=True)

    async def _attempt(self, address: Address, timeout_s: float) -> ProbeResult:
        hello = _Hello(self._open_channel, address)
        try:
            await hello.wait(timeout_s)
            if hello.reply.done():
                hello.reply.result()
                if (oldest := self._unanswered.get(address)) is not None:
                    oldest.reply.cancel()
                return ProbeResult.ALIVE
            if hello.state is not grpc.ChannelConnectivity.READY:
                return ProbeResult.SILENT
            oldest = self._unanswered.setdefault(address, hello)
            if oldest is hello:
                hello.reply.add_done_callback(lambda _: self._unanswered.pop(address))
            is_hung = not oldest.reply.done() and hello.sent_s - oldest.sent_s >= HUNG_AFTER_S
            return ProbeResult.SILENT if is_hung else ProbeResult.ALIVE
        finally:
            if self._unanswered.get(address) is not hello:
                hello.reply.cancel()
