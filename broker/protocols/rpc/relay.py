"""Forwards a client's stream to the topic's owner, byte for byte.

The target address comes from the topic's record and the registered brokers, so a client cannot make
the relay connect to an address of its choice.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc

from broker.access.control import AccessControl
from broker.api.connection import TenantUse
from broker.api.requests import SYSTEM, Login, Principal
from broker.protocols.rpc.credentials import Metadata, forwarding_metadata, principal_of
from broker.protocols.rpc.peer_channels import OpenChannel
from broker.protocols.rpc.stream_writer import Context
from broker.topic.rates.byte_budget import ByteBudget
from magnetar.concurrency.cancellations import cancellations
from magnetar.concurrency.shielded import shield
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.links.stream import without_call
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_exception
from magnetar.wire.renewal import RENEW_CREDENTIALS, STREAM_ID_HEADER

SERVICE = "magnetar.v1.Broker"
RENEWAL_TIMEOUT_S = 3.0


class Relay:
    """Forwards calls and streams to a topic's owner, for clients that cannot reach the owner.

    The number of concurrent relays is limited, and divided between tenants. The owner receives the
    client's identity, but not its credentials.
    """

    def __init__(self, limit: int, access: AccessControl, open_channel: OpenChannel) -> None:
        self._open_channel = open_channel
        self._limit = limit
        self._access = access
        self._shares = ByteBudget(limit)

    @property
    def streams(self) -> int:
        """The number of streams and calls that are being relayed."""
        return self._shares.taken_bytes

    async def run(
        self,
        owner: Address,
        topic: str,
        method: str,
        first: bytes,
        frames: AsyncIterator[bytes],
        principal: Principal,
        context: Context,
        traffic: TenantUse,
    ) -> None:
        """Relay frames between a client and a topic's owner until either side ends the stream.

        `first` is the client's first frame, and `frames` yields the rest. Raises ConnectionFailed
        if the owner is unreachable or the connection is lost. `traffic` counts only bytes, because
        the frames are not parsed.
        """
        login = principal.login or Login(principal)
        async with self._channel(owner, topic) as channel:
            call: Any = channel.stream_stream(f"/{SERVICE}/{method}")(
                metadata=forwarding_metadata(self._access, principal.current)
            )
            await call.write(first)
            requests = asyncio.ensure_future(_forward_requests(call, frames, login, traffic))
            try:
                await self._relay_replies(channel, call, login, context, traffic)
            finally:
                requests.cancel()
                await asyncio.gather(requests, return_exceptions=True)

    async def stream(
        self,
        owner: Address,
        topic: str,
        method: str,
        request: bytes,
        principal: Principal,
        context: Context,
    ) -> None:
        """Forward one request to a topic's owner, and pass all replies back to the client.

        Raises ConnectionFailed if the owner is unreachable or the connection is lost.
        """
        async with self._channel(owner, topic) as channel:
            begin: Any = channel.unary_stream(f"/{SERVICE}/{method}")
            call = begin(request, metadata=forwarding_metadata(self._access, principal.current))
            await self._relay_replies(
                channel, call, principal.login or Login(principal), context, TenantUse()
            )

    async def _relay_replies(
        self,
        channel: grpc.aio.Channel,
        call: Any,
        login: Login,
        context: Context,
        traffic: TenantUse,
    ) -> None:
        """Forward the replies of the topic's owner to the client.

        Also notify the owner when the client's credentials are renewed or become invalid.
        """
        stream_id = ""
        sent = login.principal

        async def pass_on() -> None:
            request = pb.RenewCredentialsRequest(stream_ids=[stream_id])
            if refused := await renew_at(channel, request, self._access, login.principal):
                raise ConnectionFailed(refused[stream_id])

        replies = asyncio.ensure_future(_forward_replies(call, login, context, traffic))
        try:
            stream_id = dict(tuple(await call.initial_metadata() or ())).get(STREAM_ID_HEADER, "")
            if stream_id:
                login.renew_at_owner = pass_on
                if login.principal is not sent:
                    await pass_on()
            await shield(replies)  # cancelling a read would end the call at the owner
        finally:
            login.renew_at_owner = None
            try:
                if login.ended and stream_id:
                    with suppress(MagnetarError):
                        await renew_at(
                            channel,
                            pb.RenewCredentialsRequest(stream_ids=[stream_id], ended=True),
                            self._access,
                            SYSTEM,
                        )
            finally:
                replies.cancel()
                call.cancel()
                await asyncio.gather(replies, return_exceptions=True)

    @asynccontextmanager
    async def _channel(self, owner: Address, topic: str) -> AsyncIterator[grpc.aio.Channel]:
        tenant = TopicName.parse(topic).tenant
        if self.streams >= self._limit or not self._shares.has_room(tenant, size_bytes=1):
            raise ConnectionFailed(
                f"limit of relayed streams reached ({self._limit:,} per broker, divided between"
                " tenants; setting relays); try another broker"
            )
        try:
            with self._shares.holding(tenant, 1):
                async with self._open_channel(str(owner)) as channel:
                    yield channel
        except grpc.aio.AioRpcError as error:
            raise ConnectionFailed(
                f"connection to {owner} was lost while relaying: {error.details()}; look the"
                " topic up again"
            ) from without_call(error)

    async def _metadata(self, context: Context) -> Metadata:
        return forwarding_metadata(self._access, await principal_of(self._access, context))

    async def call(
        self,
        owner: Address,
        topic: str,
        method: str,
        request: bytes,
        timeout_s: float,
        context: Context,
    ) -> bytes:
        """Forward one request to a topic's owner, and return the reply.

        Raises ConnectionFailed if the owner is unreachable or the connection is lost.
        """
        async with self._channel(owner, topic) as channel:
            call: Any = channel.unary_unary(f"/{SERVICE}/{method}")
            reply: bytes = await call(
                request, timeout=timeout_s, metadata=await self._metadata(context)
            )
            return reply


async def renew_at(
    channel: grpc.aio.Channel,
    request: pb.RenewCredentialsRequest,
    access: AccessControl,
    principal: Principal,
) -> dict[str, str]:
    """Call RenewCredentials at another broker.

    Return the refused renewals, as a map from stream id to reason.
    """
    before = cancellations()
    try:
        call: Any = channel.unary_unary(RENEW_CREDENTIALS)
        reply = pb.RenewCredentialsReply.FromString(
            await call(
                request.SerializeToString(),
                timeout=RENEWAL_TIMEOUT_S,
                metadata=forwarding_metadata(access, principal),
            )
        )
    except (grpc.aio.AioRpcError, grpc.aio.UsageError) as error:
        raise ConnectionFailed(
            "cannot renew the credentials: the stream's broker cannot be reached; try again"
        ) from error
    except asyncio.CancelledError:
        if cancellations() > before:
            raise
        raise ConnectionFailed(
            "cannot renew the credentials: the stream has ended"
        ) from None  # the channel was closed
    if reply.HasField("error"):
        raise to_exception(reply.error)
    return dict(reply.refused)


async def _forward_requests(
    call: Any, frames: AsyncIterator[bytes], login: Login, traffic: TenantUse
) -> None:
    async for frame in frames:
        if not login.ended:
            traffic.bytes_in += len(frame)
            await call.write(frame)
    await call.done_writing()


async def _forward_replies(call: Any, login: Login, context: Context, traffic: TenantUse) -> None:
    while (frame := await call.read()) is not grpc.aio.EOF:
        if not login.ended:
            traffic.bytes_out += len(frame)
            await context.write(frame)
