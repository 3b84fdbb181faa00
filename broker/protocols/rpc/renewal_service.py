"""The RenewCredentials call, which replaces the credentials of open streams."""

import asyncio
import logging
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

from google.protobuf.message import DecodeError

from broker.access.rules import Resource
from broker.api.requests import SYSTEM, CredentialsEnded, Login, NotPermitted, Principal
from broker.protocols.rpc.connections import StreamConnections
from broker.protocols.rpc.credentials import presented, principal_of
from broker.protocols.rpc.operations import OPERATIONS
from broker.protocols.rpc.peer_channels import OpenChannel
from broker.protocols.rpc.relay import renew_at
from broker.protocols.rpc.stream_codec import error_of
from broker.protocols.rpc.stream_writer import Context
from broker.service.broker import Broker
from magnetar.errors import InvalidFrame, MagnetarError, Unauthorized
from magnetar.ids import BrokerId
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.renewal import MAX_STREAMS_PER_RENEWAL, STREAM_ID_HEADER, VALID_MS_HEADER

_ENDED = "the stream has ended"

_log = logging.getLogger(__name__)


class RenewalService:
    """Tracks authenticated streams by id, and renews their credentials.

    A load balancer may send a renewal to a broker that does not have the stream. A stream id
    therefore starts with the id of the stream's broker, so that the renewal can be forwarded there.
    """

    def __init__(
        self, broker: Broker, open_channel: OpenChannel, connections: StreamConnections
    ) -> None:
        self._connections = connections
        self._broker = broker
        self._open_channel = open_channel
        self._logins: dict[str, Login] = {}

    @asynccontextmanager
    async def login(self, context: Context) -> AsyncIterator[Principal]:
        """Authenticate a stream, and let its client renew the credentials while it is open."""
        caller = await principal_of(self._broker.access, context)
        async with (
            self._connections.stream(context, caller) as registered,
            self._renewable(context, registered) as principal,
        ):
            yield principal

    @asynccontextmanager
    async def _renewable(self, context: Context, principal: Principal) -> AsyncIterator[Principal]:
        if not principal.role or principal.is_broker:
            yield principal
            return
        stream_id = f"{_prefix(self._broker.settings.broker_id)}.{secrets.token_hex(16)}"
        headers = [(STREAM_ID_HEADER, stream_id)]
        if valid_ms := self._valid_ms(principal):
            headers.append((VALID_MS_HEADER, str(valid_ms)))
        login = self._logins[stream_id] = Login(principal)
        try:
            await context.send_initial_metadata(headers)
            yield replace(principal, login=login)
        finally:
            del self._logins[stream_id]

    async def renew(self, frame: bytes, context: Context) -> bytes:
        """Handle a RenewCredentialsRequest."""
        try:
            return (await self._renew(_parsed(frame), context)).SerializeToString()
        except Exception as error:
            if not isinstance(error, MagnetarError):
                _log.exception("a renewal of credentials failed")
            return pb.RenewCredentialsReply(error=error_of(error)).SerializeToString()

    async def _renew(
        self, request: pb.RenewCredentialsRequest, context: Context
    ) -> pb.RenewCredentialsReply:
        access = self._broker.access
        caller = await principal_of(access, context)
        forwarded = bool(request.authorization or request.certificate)
        if (forwarded or request.ended) and not caller.is_broker:
            raise NotPermitted(
                "only brokers may set the request fields `authorization`, `certificate` and `ended`"
            )
        if request.ended:
            for stream_id in request.stream_ids:
                if login := self._logins.get(stream_id):
                    login.end(CredentialsEnded("the credentials have ended; connect again"))
            return pb.RenewCredentialsReply()
        if forwarded:
            caller = await access.principal(caller.peer, request.authorization, request.certificate)
        if caller.problem:
            raise Unauthorized(caller.problem)
        await self._broker.permit(caller, OPERATIONS["RenewCredentials"], Resource())
        reply = pb.RenewCredentialsReply(valid_ms=self._valid_ms(caller))
        relayed: dict[str, Login] = {}
        elsewhere: defaultdict[str, list[str]] = defaultdict(list)
        for stream_id in request.stream_ids:
            if (login := self._logins.get(stream_id)) is None:
                elsewhere[stream_id.partition(".")[0]].append(stream_id)
            elif reason := _refusal(login, caller):
                reply.refused[stream_id] = reason
            else:
                login.renew(replace(caller, peer=login.principal.peer))
                relayed[stream_id] = login
        await asyncio.gather(
            *(
                _pass_on(stream_id, one, reply)
                for stream_id, one in relayed.items()
                if one.renew_at_owner
            ),
            *(
                self._forward(broker, ids, None if forwarded else context, reply)
                for broker, ids in elsewhere.items()
            ),
        )
        return reply

    async def _forward(
        self,
        prefix: str,
        stream_ids: Sequence[str],
        context: Context | None,
        reply: pb.RenewCredentialsReply,
    ) -> None:
        """Forward a renewal of credentials to the broker that serves the streams.

        The request includes the client's new credentials, because that broker rechecks them
        periodically while the streams are open.
        """
        other = next(
            (one for one in self._broker.directory.all() if _prefix(one.broker_id) == prefix), None
        )
        if context is None or other is None or other.broker_id == self._broker.settings.broker_id:
            reply.refused.update(dict.fromkeys(stream_ids, _ENDED))
            return
        authorization, certificate = presented(context)
        request = pb.RenewCredentialsRequest(
            stream_ids=stream_ids, authorization=authorization, certificate=certificate
        )
        try:
            async with self._open_channel(str(other.address)) as channel:
                reply.refused.update(await renew_at(channel, request, self._broker.access, SYSTEM))
        except MagnetarError as error:
            reply.refused.update(dict.fromkeys(stream_ids, str(error)))

    def _valid_ms(self, principal: Principal) -> int:
        if principal.ends_ms is None:
            return 0
        return int(min(max(principal.ends_ms - self._broker.clock.wall_ms(), 1), 1 << 62))


def _prefix(broker_id: BrokerId) -> str:
    return broker_id.encode().hex()  # a header is ASCII


def _refusal(login: Login, caller: Principal) -> str:
    """Return why the caller cannot renew this stream's credentials, or "" if the caller can.

    The new credentials must have the same roles as the old credentials, because the stream was
    authorized for those roles.
    """
    if login.ended:
        return _ENDED
    if not caller.has_roles_of(login.principal):
        return (
            "the new credentials have other roles than the stream; the stream will reconnect with"
            " them when its current credentials expire"
        )
    return ""


async def _pass_on(stream_id: str, login: Login, reply: pb.RenewCredentialsReply) -> None:
    try:
        if login.renew_at_owner is not None:
            await login.renew_at_owner()
    except MagnetarError as error:
        reply.refused[stream_id] = str(error)


def _parsed(frame: bytes) -> pb.RenewCredentialsRequest:
    try:
        request = pb.RenewCredentialsRequest.FromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid RenewCredentialsRequest: {error}") from error
    if len(request.stream_ids) > MAX_STREAMS_PER_RENEWAL:
        raise InvalidFrame(
            f"the request names {len(request.stream_ids):,} streams; send at most"
            f" {MAX_STREAMS_PER_RENEWAL:,} per call"
        )
    return request
