"""Passes a client's stream on to the topic's owner, byte for byte.

The target comes from the topic's record and the registered brokers, never from the client, so
that a relay opens no connection a client could choose.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc

from broker.access.control import AccessControl
from broker.rpc.credentials import Metadata, passed_on, principal_of
from broker.rpc.peer_channels import OpenChannel
from broker.rpc.stream_writer import Context
from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Address

SERVICE = "magnetar.v1.Broker"


class Relay:
    """Bounded in the number of streams. The owner is told who asks, and gets nobody's secret."""

    def __init__(self, limit: int, access: AccessControl, open_channel: OpenChannel) -> None:
        self._open_channel = open_channel
        self._limit = limit
        self._access = access
        self.streams = 0

    async def run(
        self, owner: Address, method: str, first: bytes, frames: AsyncIterator[bytes],
        context: Context,
    ) -> None:
        """Pass `first`, then all frames both ways, until either side ends.

        Raises ConnectionFailed when the owner cannot be reached or is lost."""
        async with self._channel(owner) as channel:
            call: Any = channel.stream_stream(f"/{SERVICE}/{method}")(
                metadata=await self._metadata(context))
            await call.write(first)
            forth = asyncio.ensure_future(_forth(call, frames))
            try:
                while (frame := await call.read()) is not grpc.aio.EOF:
                    await context.write(frame)
            finally:
                forth.cancel()
                await asyncio.gather(forth, return_exceptions=True)
                call.cancel()

    async def stream(
        self, owner: Address, method: str, request: bytes, context: Context
    ) -> None:
        """Pass one request on, and all its answers back; raises ConnectionFailed as `run`."""
        async with self._channel(owner) as channel:
            begin: Any = channel.unary_stream(f"/{SERVICE}/{method}")
            call = begin(request, metadata=await self._metadata(context))
            try:
                while (frame := await call.read()) is not grpc.aio.EOF:
                    await context.write(frame)
            finally:
                call.cancel()

    @asynccontextmanager
    async def _channel(self, owner: Address) -> AsyncIterator[grpc.aio.Channel]:
        if self.streams >= self._limit:
            raise ConnectionFailed(
                f"limit of relayed streams reached ({self._limit:,} per broker; setting relays);"
                " try another broker")
        self.streams += 1
        try:
            async with self._open_channel(str(owner)) as channel:
                yield channel
        except grpc.aio.AioRpcError as error:
            raise ConnectionFailed(
                f"connection to {owner} was lost while relaying: {error.details()}; look the"
                " topic up again"
            ) from error
        finally:
            self.streams -= 1

    async def _metadata(self, context: Context) -> Metadata:
        return passed_on(self._access, await principal_of(self._access, context))

    async def call(
        self, owner: Address, method: str, request: bytes, timeout_s: float, context: Context
    ) -> bytes:
        """Pass one request on, and its answer back; raises ConnectionFailed as `run`."""
        async with self._channel(owner) as channel:
            call: Any = channel.unary_unary(f"/{SERVICE}/{method}")
            reply: bytes = await call(
                request, timeout=timeout_s, metadata=await self._metadata(context))
            return reply


async def _forth(call: Any, frames: AsyncIterator[bytes]) -> None:
    async for frame in frames:
        await call.write(frame)
    await call.done_writing()
