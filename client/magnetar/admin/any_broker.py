"""The client's transport for administration calls, which any broker can serve."""

from typing import Final

from google.protobuf.message import Message

from magnetar.admin.methods import METHODS
from magnetar.admin.transport import SERVICE
from magnetar.errors import ConnectionFailed, MagnetarError, OperationTimeout, Unauthorized
from magnetar.links.attempts import Attempts
from magnetar.links.connection import Connections
from magnetar.links.credential_retries import CredentialRetries
from magnetar.links.stream import LinkLost, public, responds
from magnetar.wire import admin_pb2 as pb
from magnetar.wire import broker_pb2
from magnetar.wire.errors import to_exception

BULK_REPLY_S: Final = 600.0
SLOWEST_RATE_BYTES: Final = 8 << 10
"""The bytes per second of the slowest link that a bulk call has to cross."""


class AnyBroker:
    """A `Transport` that tries each broker in turn. It starts with the broker that responded last.

    A call that is not idempotent is retried only if it is certain that no broker executed it.

    If the service URL lists several clusters, calls go to the cluster that the client currently
    uses for `namespace`. Without a namespace, they go to the first cluster.

    With `is_bulk`, the operation timeout limits only the attempts to reach a broker. A repeatable
    call then waits for as long as the broker responds to probes, since its bytes may need longer.
    """

    def __init__(
        self, connections: Connections, namespace: str = "", *, is_bulk: bool = False
    ) -> None:
        self._is_bulk = is_bulk
        self._connections = connections
        self._namespace = namespace
        self._next_seed = 0

    async def call(self, method: str, request: Message) -> bytes:
        """Send the request and return the reply, retrying until the operation timeout."""
        self._connections.default_namespace.change(request)
        attempts, retries = (
            self._connections.retries.attempts_for(),
            self._connections.retries.credential_retries(),
        )
        frame = request.SerializeToString()
        while True:
            try:
                response = await self._try_each_broker(method, frame, attempts)
            except Unauthorized as error:  # from a proxy, or from a broker's greeting
                if retries.replace_token(error):
                    continue
                raise
            if not isinstance(response, bytes):
                await attempts.failed(response)
            elif not _replaces_token(response, retries):
                return response

    async def _try_each_broker(
        self, method: str, frame: bytes, attempts: Attempts
    ) -> bytes | MagnetarError:
        """Try each broker once, and return the reply or the last retryable error.

        A broker's own error is preferred, so that a broker that is down does not hide the cause.
        """
        reported: MagnetarError | None = None
        failure: MagnetarError = ConnectionFailed("no broker in the service URL")
        addresses = (
            self._connections.sites.addresses_for(self._namespace)
            if self._namespace
            else self._connections.url.addresses
        )
        for offset in range(len(addresses)):
            seed = (self._next_seed + offset) % len(addresses)
            response = await self._try_broker(addresses[seed], method, frame, attempts)
            if isinstance(response, bytes):
                self._next_seed = seed
                return response
            failure = response
            if not isinstance(response, LinkLost | OperationTimeout):
                reported = response
        return reported or failure

    async def _try_broker(
        self, listed: str, method: str, frame: bytes, attempts: Attempts
    ) -> bytes | MagnetarError:
        connections = self._connections
        may_repeat = True
        try:
            async with connections.channels.any_broker(listed) as (address, channel):
                if not METHODS[method].is_repeatable:
                    await connections.channels.reconnect_if_lost(channel, address)
                    may_repeat = False
                timeout_s = attempts.limit_s(connections.settings.operation_timeout_s)
                sending_s = 0.0
                if self._is_bulk and may_repeat:
                    timeout_s = BULK_REPLY_S
                    sending_s = len(frame) / SLOWEST_RATE_BYTES  # a probe waits behind the request
                reply = connections.channels.call_on(
                    channel, address, f"/{SERVICE}/{method}", frame, timeout_s
                )
                if may_repeat:
                    reply = connections.channels.unless_frozen(
                        address,
                        reply=reply,
                        responds=lambda within_s: responds(channel, within_s + sending_s),
                    )
                response = await reply
        except (LinkLost, OperationTimeout) as error:
            if may_repeat:
                return error
            raise type(public(error))(
                f"the outcome of the call {method} is unknown: {error}; check whether it took"
                " effect before trying again"
            ) from error
        # Every reply has its error in the first field.
        reported = pb.DoneReply.FromString(response).error
        again = reported.code == broker_pb2.NOT_OWNER or (
            reported.code == broker_pb2.UNAVAILABLE and METHODS[method].is_repeatable
        )
        if again:
            connections.channels.brokers.failed(address)
            return to_exception(reported)
        if reported.code not in (broker_pb2.UNAUTHORIZED, broker_pb2.UNAVAILABLE):
            connections.channels.brokers.responded(address)
            await connections.channels.brokers.until_refreshed(address)
        return response


def _replaces_token(response: bytes, retries: CredentialRetries) -> bool:
    reported = pb.DoneReply.FromString(response).error
    return reported.code == broker_pb2.UNAUTHORIZED and retries.replace_token(
        to_exception(reported)
    )
