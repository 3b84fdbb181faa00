"""Carries the links of `broker.cluster.links` between brokers, each on a gRPC stream."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final

import grpc

from broker.access.context import acting_as
from broker.access.rules import Resource
from broker.api.requests import SYSTEM, OnEnded
from broker.cluster.links.link_pb2 import Request, Response
from broker.cluster.links.session import Respond, failure
from broker.protocols.rpc.administration.peers import Peers
from broker.protocols.rpc.credentials import principal_of
from broker.protocols.rpc.stream_writer import Context
from broker.service.broker import Broker
from magnetar.errors import ConnectionFailed, MagnetarError

SERVICE: Final = "magnetar.queues.Queues"
SILENCE_S: Final = 15.0
"""How long the other broker may send nothing, not even a ping, before its messages are requeued."""
CLOSE_TIMEOUT_S: Final = 1.0


def link_handlers(broker: Broker) -> grpc.GenericRpcHandler:
    method: Any = grpc.stream_stream_rpc_method_handler(partial(_serve, broker))
    return grpc.method_handlers_generic_handler(SERVICE, {"Link": method})


async def _serve(broker: Broker, _requests: object, context: Context) -> None:
    try:
        await broker.permit(
            await principal_of(broker.access, context), "topics.operate", Resource()
        )
    except MagnetarError as error:
        await context.write(failure(error).SerializeToString())
        return
    responses: asyncio.Queue[Response | None] = asyncio.Queue()  # credit bounds it
    session = broker.parts.link_server.accept(responses.put_nowait)

    async def read() -> None:
        try:
            while True:
                async with asyncio.timeout(SILENCE_S):
                    frame = await context.read()
                if not isinstance(frame, bytes):
                    break
                session.send(Request.FromString(frame))
        finally:
            session.close()
            responses.put_nowait(None)

    reading = asyncio.create_task(read(), name="link requests")
    try:
        while (response := await responses.get()) is not None:
            await context.write(response.SerializeToString())
    finally:
        reading.cancel()
        session.close()
        await asyncio.gather(reading, return_exceptions=True)


class GrpcStream:
    """A `Stream` to another broker."""

    def __init__(self, peers: Peers, address: str, respond: Respond, on_broken: OnEnded) -> None:
        self._requests: asyncio.Queue[Request | None] = asyncio.Queue()
        self._task = asyncio.create_task(self._run(peers, address, respond, on_broken), name="link")

    def send(self, request: Request) -> None:
        self._requests.put_nowait(request)

    def close(self) -> None:
        """End the stream after the requests so far, unless the other broker is too slow."""
        self._requests.put_nowait(None)
        if not self._task.done():
            timer = asyncio.get_running_loop().call_later(CLOSE_TIMEOUT_S, self._task.cancel)
            self._task.add_done_callback(lambda _task: timer.cancel())

    async def _frames(self) -> AsyncIterator[bytes]:
        while (request := await self._requests.get()) is not None:
            yield request.SerializeToString()

    async def _run(self, peers: Peers, address: str, respond: Respond, on_broken: OnEnded) -> None:
        reason, peer, call = "it has closed the stream", peers.peer(address), None
        peer.calls += 1
        try:
            with acting_as(SYSTEM):
                method: Any = peer.channel.stream_stream(f"/{SERVICE}/Link")
                call = method(self._frames(), metadata=peers.metadata())
            while isinstance(frame := await call.read(), bytes):
                respond(Response.FromString(frame))
        except (grpc.aio.AioRpcError, grpc.aio.UsageError) as error:
            reason = (
                error.details() or "" if isinstance(error, grpc.aio.AioRpcError) else str(error)
            )
            if peer.calls == 1:
                peers.retire(address, peer)
        finally:
            peer.calls -= 1
            if call is not None:
                call.cancel()
            on_broken(ConnectionFailed(f"the link to {address} is broken: {reason}"))
        await peers.close_idle()
