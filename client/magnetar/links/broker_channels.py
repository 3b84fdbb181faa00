"""Connects to brokers, checks them with a handshake, and makes calls on their channels."""

import asyncio
import logging
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any
from weakref import WeakKeyDictionary

from magnetar import request_id
from magnetar.concurrency.after_fork import grpc
from magnetar.concurrency.cancellations import cancellations
from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import (
    AlreadyClosed,
    InvalidArgument,
    MagnetarError,
    NotSupported,
    OperationTimeout,
    Unauthorized,
)
from magnetar.links.channels import Channels, is_ready
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.credential_retries import header_of
from magnetar.links.event_loop import EventLoopGuard
from magnetar.links.known_brokers import KnownBrokers
from magnetar.links.own_broker import OwnBroker
from magnetar.links.service_url import ServiceUrl
from magnetar.links.stream import (
    HELLO,
    LIST_BROKERS,
    SERVICE,
    LinkLost,
    NoBroker,
    WrongPort,
    cancelled,
    translated,
)
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.cluster_id import CLUSTER_ID_HEADER
from magnetar.wire.errors import RETRYABLE
from magnetar.wire.listener_name import LISTENER_HEADER
from magnetar.wire.options import MAX_FRAME_BYTES
from magnetar.wire.releases import check_broker

REFUSED_S = 1.0
"""How long every lookup reports a broker that refused a connection. This saves a second lookup."""
MIN_LOOKUP_TIMEOUT_S = 2.0
"""The minimum timeout of a lookup. The broker may have to take over the topic first."""

_log = logging.getLogger("magnetar.links.connection")  # applications configure it by this name
_HUNG_UP = re.compile("Socket closed|reset by peer|Broken pipe|End of TCP stream|_ALERT_")
"""Matches gRPC's errors for a connection that the server closed abruptly.

Such an error may be the only sign that the client's and the server's TLS settings do not match.
"""
_NO_TLS = "if the broker requires TLS, begin its URL with magnetar+tls://"
_NO_CERTIFICATE = (
    "if the broker requires a client certificate, set tls_certificate_file_path to one from an"
    " authority that it trusts"
)


def check_request_size(request: bytes) -> None:
    """Raise InvalidArgument if the request exceeds the maximum frame size.

    gRPC's own error for an oversized request looks like a lost connection, so the client would keep
    retrying.
    """
    if len(request) > MAX_FRAME_BYTES:
        raise InvalidArgument(
            f"request too large: {len(request):,} bytes, more than the limit of"
            f" {MAX_FRAME_BYTES:,}; shorten the filter, names or properties in the request"
        )


class BrokerChannels:
    """A client's channels to brokers whose release and cluster it has checked.

    `on_replaced` is called with an address whose connections must take no new streams.
    """

    def __init__(
        self,
        url: ServiceUrl,
        settings: ConnectionSettings,
        clock: Clock,
        random: Random,
        *,
        event_loop: EventLoopGuard,
        on_replaced: Callable[[str], None],
    ) -> None:
        self._url = url
        self._settings = settings
        self._clock = clock
        self._random = random
        self._event_loop = event_loop
        self._on_replaced = on_replaced
        self.own_broker: OwnBroker | None = None
        """The broker in whose process this client runs. Only lookups reach it through gRPC."""
        self.pool = Channels(url, settings.tls)
        self.brokers = KnownBrokers(
            url,
            clock,
            enabled=not (settings.only_listed or settings.acts_for_callers),
            is_connected=self.pool.is_connected,
            probe=self._probe,
            list_brokers=self._list_brokers,
        )
        self._cluster_ids: WeakKeyDictionary[grpc.aio.Channel, str] = WeakKeyDictionary()
        self._verifying: SharedCalls[grpc.aio.Channel, pb.HelloReply] = SharedCalls()
        self._replaced_s = dict.fromkeys(url.all_addresses, -math.inf)
        self._connecting: SharedCalls[str, grpc.aio.Channel] = SharedCalls()
        self._refused_address, self._refused_until_s = "", 0.0
        self._wrong_ports: set[str] = set()
        self.reached_broker = False
        """Whether a handshake has ever succeeded."""
        self.is_closed = False
        """Whether the client has begun to close. No channel is opened after that."""

    def announce_app(self, version: str) -> None:
        """Tell brokers the version of the app on all connections that are opened from now on."""
        self.pool.app_version = version

    async def reach(self, address: str) -> grpc.aio.Channel:
        """Return a channel to the broker, after checking that its release is supported.

        Raises LinkLost, OperationTimeout and NotSupported.
        """
        self._event_loop.enter()
        if self.is_closed:
            raise AlreadyClosed("the client is closed; create a new one")
        if self.is_unlisted(address):
            raise LinkLost(
                f"cannot contact {address}: it is not in the service URL, and this client connects"
                " only to the brokers listed there"
            )
        while True:
            channel = await self._channel_to(address)
            expected = self.brokers.expected_cluster(address)
            if not expected or (self._cluster_ids.get(channel) == expected and is_ready(channel)):
                return channel
            # The channel is new in the pool, or about to reconnect to whoever has the address now.
            self._cluster_ids.pop(channel, None)
            await self._verifying.join(channel, partial(self._hello, channel, address))

    async def reconnect_if_lost(self, channel: grpc.aio.Channel, address: str) -> None:
        """Connect a channel that has no connection. Raises the same errors as `reach`.

        A request would connect it too, but its error would not say whether it was sent.
        """
        if not is_ready(channel):
            await self._verifying.join(channel, partial(self._hello, channel, address))

    @asynccontextmanager
    async def any_broker(self, listed: str) -> AsyncIterator[tuple[str, grpc.aio.Channel]]:
        """Yield the address and channel for one attempt at a request that any broker serves.

        They are those of `listed`, which is in the service URL, or of another broker of its site.
        A failure of the block is recorded. Raises the same errors as `reach`.
        """
        self._event_loop.enter()
        address = listed if self._settings.only_listed else await self.brokers.route(listed)
        try:
            yield address, await self.reach(address)
        except asyncio.CancelledError:  # the attempt has timed out
            self.brokers.failed(address)
            raise
        except RETRYABLE as error:
            self.failed(address, error)
            if address != listed and type(error) in (LinkLost, OperationTimeout):
                raise type(error)(f"{listed} is unavailable, and so is {error}") from error
            raise

    def own_broker_at(self, address: str) -> OwnBroker | None:
        """Return `own_broker` if the address leads to it."""
        own = self.own_broker
        return own if own is not None and address in own.addresses and not self.is_closed else None

    def is_unlisted(self, address: str) -> bool:
        """Return whether `only_listed` forbids a connection to the address."""
        return self._settings.only_listed and address not in self._url.addresses

    async def _channel_to(self, address: str) -> grpc.aio.Channel:
        known = self.pool.known(address)
        if known is not None:
            return known
        await self._connecting.join(address, partial(self._connect, address))
        # Meanwhile, other calls may have filled that channel, or failed and closed it.
        return self.pool.known(address) or self.pool.keep(address, self.pool.open(address))

    async def _connect(self, address: str) -> grpc.aio.Channel:
        channel = self.pool.open(address)
        try:
            check_broker(await self._hello(channel, address), address)
            self.reached_broker = True
            if address == self._refused_address:
                self._refused_until_s = 0.0
        except WrongPort as error:
            self.pool.close_soon(channel)
            self._wrong_ports.add(address)
            # After a first success, this may be a load balancer with no broker behind it yet.
            if self.reached_broker or not self._wrong_ports.issuperset(self._url.all_addresses):
                raise
            raise NoBroker(str(error)) from error
        except LinkLost as error:
            self.pool.close_soon(channel)
            self._refused_address = address
            self._refused_until_s = self._clock.monotonic_s() + REFUSED_S
            if self.reached_broker or not _HUNG_UP.search(str(error)):
                raise
            raise LinkLost(f"{error}; {_NO_CERTIFICATE if self._url.tls else _NO_TLS}") from error
        except BaseException:
            self.pool.close_soon(channel)
            raise
        return self.pool.keep(address, channel)

    async def _hello(self, channel: grpc.aio.Channel, address: str) -> pb.HelloReply:
        """Identify the broker. A remembered address gets no credentials, as it may be reused."""
        expected = self.brokers.expected_cluster(address)
        try:
            frame = await self._call(
                channel, address, "Hello", HELLO, header="" if expected else None
            )
        except (NotSupported, Unauthorized) as error:
            if expected:
                raise LinkLost(f"{address}: this is not a broker of the cluster") from error
            raise
        hello = pb.HelloReply.FromString(frame)
        if expected and hello.cluster_id != expected:
            raise LinkLost(f"{address}: this broker belongs to another cluster")
        self._cluster_ids[channel] = hello.cluster_id
        self.brokers.learn(source=address, cluster_id=hello.cluster_id)
        return hello

    async def _probe(self, address: str) -> None:
        if not self.pool.is_connected(address):
            self.forget(address)
            await self.reach(address)
            return
        try:
            await self._hello(await self.reach(address), address)
        except LinkLost, OperationTimeout:
            self._replace_connections(address)
            raise

    async def _list_brokers(self, address: str) -> pb.HelloReply:
        channel = await self.reach(address)
        return pb.HelloReply.FromString(await self._call(channel, address, "Hello", LIST_BROKERS))

    def failed(self, address: str, error: MagnetarError) -> None:
        """Record a failed call, so that the next one can take another connection or broker."""
        self.brokers.failed(address)
        if isinstance(error, LinkLost):
            self.forget(address)
        elif isinstance(error, OperationTimeout) and address in self._replaced_s:
            # A load balancer may lead a new connection to a broker that is not frozen. The other
            # calls on the old connection time out too, and must not replace the new one.
            now_s = self._clock.monotonic_s()
            if now_s - self._replaced_s[address] >= self.lookup_timeout_s():
                self._replaced_s[address] = now_s
                self._replace_connections(address)

    def _replace_connections(self, address: str) -> None:
        self.pool.retire(address)
        self._on_replaced(address)

    def forget(self, address: str) -> None:
        """Use a new channel to an address after a failed call."""
        self.pool.forget(address)

    def verify_again(self, channel: grpc.aio.Channel) -> None:
        """Repeat the handshake before the channel's next use, as it may lead to another cluster."""
        self._cluster_ids.pop(channel, None)

    def refused_since(self, time_s: float) -> str:
        """Return a broker that refused a connection after or shortly before that time, or ""."""
        return self._refused_address if time_s < self._refused_until_s else ""

    async def call_on(
        self,
        channel: grpc.aio.Channel,
        address: str,
        method: str,
        request: bytes,
        timeout_s: float,
        header: str | None = None,
    ) -> bytes:
        """Make one unary call.

        If this raises LinkLost or OperationTimeout, the broker may or may not have executed the
        call.
        """
        check_request_size(request)
        with self.pool.call(channel):
            if header is None:
                header = await header_of(self._settings.authentication)
            return await self._invoke(channel, address, method, request, timeout_s, header)

    async def _call(
        self,
        channel: grpc.aio.Channel,
        address: str,
        name: str,
        request: bytes,
        header: str | None = None,
    ) -> bytes:
        return await self.call_on(
            channel, address, SERVICE + name, request, self.lookup_timeout_s(), header
        )

    async def _invoke(
        self,
        channel: grpc.aio.Channel,
        address: str,
        method: str,
        request: bytes,
        timeout_s: float,
        header: str,
    ) -> bytes:
        before = cancellations()
        try:
            call: Any = channel.unary_unary(method)
            reply: bytes = await call(
                request, timeout=timeout_s, metadata=self.metadata(address, method, header)
            )
            return reply
        except grpc.aio.AioRpcError as error:
            self._cluster_ids.pop(channel, None)
            raise translated(error, address) from error
        except grpc.aio.UsageError as error:
            raise LinkLost(f"{address}: the channel was closed") from error
        except asyncio.CancelledError as error:
            raise cancelled(error, address, before) from None

    def start_call(
        self,
        channel: grpc.aio.Channel,
        address: str,
        begin: Callable[..., Any],
        metadata: tuple[tuple[str, str], ...],
    ) -> Any:
        """Start a streaming call with the function `begin`. Raises LinkLost."""
        try:
            return self.pool.stream(channel, begin(metadata=metadata))
        except grpc.aio.UsageError as error:
            raise LinkLost(f"{address}: the channel was closed") from error

    def metadata(self, address: str, method: str, header: str) -> tuple[tuple[str, str], ...]:
        """Return the gRPC headers for a new call."""
        headers = {
            request_id.HEADER: self.new_request_id(method),
            "authorization": header,
            LISTENER_HEADER: self._settings.listener_name,
            CLUSTER_ID_HEADER: self.brokers.expected_cluster(address),
        }
        return tuple((name, value) for name, value in headers.items() if value)

    def new_request_id(self, method: str) -> str:
        """Return the request id for a new call, and log it."""
        request = request_id.given_or_new(request_id.current(), self._random)
        _log.debug("calling %s as request %s", method, request, extra={"request_id": request})
        return request

    async def unless_frozen(
        self, address: str, reply: Awaitable[bytes], responds: Callable[[float], Awaitable[bool]]
    ) -> bytes:
        """Wait for a reply that may take long. Raises OperationTimeout if the broker hangs."""
        attempt_s = self._settings.attempt_timeout_s
        replying = asyncio.ensure_future(reply)
        try:
            while not (await asyncio.wait([replying], timeout=attempt_s / 4))[0]:
                checking = asyncio.ensure_future(responds(attempt_s))
                try:
                    await asyncio.wait([replying, checking], return_when=asyncio.FIRST_COMPLETED)
                finally:
                    checking.cancel()
                if not replying.done() and (checking.cancelled() or not checking.result()):
                    raise self.timeout_error(address)
            return replying.result()
        finally:
            replying.cancel()
            await asyncio.gather(replying, return_exceptions=True)

    def lookup_timeout_s(self) -> float:
        """Return the timeout for a lookup at one broker.

        It is shorter than the timeout of the whole attempt, to leave time for asking another
        broker.
        """
        attempt_s = self._settings.attempt_timeout_s
        return 0.9 * max(attempt_s / len(self._url.addresses), min(attempt_s, MIN_LOOKUP_TIMEOUT_S))

    def timeout_error(self, address: str = "") -> OperationTimeout:
        """Return the error for a broker that did not respond, by default for all listed ones."""
        return OperationTimeout(f"no response from {address or ', '.join(self._url.all_addresses)}")

    async def stop_connecting(self) -> None:
        """Refuse new calls and stop probing brokers. Running calls continue until `pool` closes."""
        self.is_closed = True
        await self.brokers.close()
