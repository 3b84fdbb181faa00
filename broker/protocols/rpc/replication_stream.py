"""The Replicate stream, on which a peer cluster sends the messages of one topic."""

import asyncio
from collections.abc import AsyncIterator

import grpc

from broker.api.requests import Principal
from broker.protocols.rpc.stream_writer import Context
from broker.service.broker import Broker
from magnetar.concurrency.shielded import shield
from magnetar.errors import ConnectionFailed
from magnetar.wire import broker_pb2 as pb


class ReplicationStream:
    def __init__(self, broker: Broker, principal: Principal, context: Context) -> None:
        self._broker = broker
        self._principal = principal
        self._context = context

    async def run(self, opening: pb.OpenReplication, frames: AsyncIterator[bytes]) -> None:
        """Serve the stream until an error ends it, and raise that error.

        No write is in progress when this method exits, so the caller can send a final frame.
        """
        link = _InboundLink(frames, self._context)
        try:
            await self._broker.replicate(self._principal, opening, link)
        finally:
            if link.writing is not None:
                await asyncio.gather(link.writing, return_exceptions=True)


class _InboundLink:
    def __init__(self, frames: AsyncIterator[bytes], context: Context) -> None:
        self._frames = frames
        self._context = context
        self.writing: asyncio.Future[None] | None = None

    async def read(self) -> bytes:
        frame = await anext(self._frames, None)
        if frame is None:
            raise ConnectionFailed("the peer closed the stream")
        return frame

    async def write(self, frame: bytes) -> None:
        # gRPC allows one write at a time, and a cancelled one stays in progress.
        self.writing = asyncio.ensure_future(self._context.write(frame))
        try:
            await shield(self.writing)
        except grpc.aio.BaseError as error:
            raise ConnectionFailed("the peer closed the stream") from error
