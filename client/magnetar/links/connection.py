"""Finds the owner of a topic and opens streams to it.

Streams carry raw frames, which callers encode and decode.
"""

import asyncio
import logging
import math
import os
import re
from asyncio import _get_running_loop
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from threading import local
from typing import Any
from weakref import WeakKeyDictionary

from cachetools import FIFOCache, TTLCache

from magnetar import request_id
from magnetar.authentication import Authentication
from magnetar.concurrency.after_fork import grpc
from magnetar.concurrency.cancellations import cancellations
from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.concurrency.soft_limit import SoftLimit
from magnetar.default_namespace import DefaultNamespace
from magnetar.errors import (
    AlreadyClosed,
    ConnectionFailed,
    InvalidArgument,
    MagnetarError,
    NotOwner,
    NotSupported,
    OperationTimeout,
    Unauthorized,
    WrongEventLoop,
    made_before_fork,
)
from magnetar.links.attempts import Attempts
from magnetar.links.backoff import Backoff
from magnetar.links.channels import Channels, is_ready
from magnetar.links.credential_retries import CredentialRetries, discard_if_refused, header_of
from magnetar.links.known_brokers import KnownBrokers
from magnetar.links.lookup_calls import LookupCalls, Route
from magnetar.links.multiplexing import Lane, MultiplexedCalls, MultiplexedStream
from magnetar.links.own_broker import OwnBroker
from magnetar.links.relayed_owners import MAX_REMEMBERED, RelayedOwners
from magnetar.links.renewals import Presented, Renewals
from magnetar.links.reply_timeout import ReplyTimeout
from magnetar.links.service_url import ServiceUrl
from magnetar.links.silence_timeout import SilenceTimeout
from magnetar.links.sites import SiteProvider, Sites
from magnetar.links.stream import (
    HELLO,
    LIST_BROKERS,
    SERVICE,
    LinkLost,
    NoBroker,
    Stream,
    WrongPort,
    cancelled,
    translated,
)
from magnetar.links.trust import ClientTls
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicLayout, TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.cluster_id import CLUSTER_ID_HEADER
from magnetar.wire.errors import RETRYABLE, to_exception
from magnetar.wire.listener_name import LISTENER_HEADER
from magnetar.wire.options import MAX_FRAME_BYTES
from magnetar.wire.releases import check_broker
from magnetar.wire.renewal import RENEW_CREDENTIALS

CONCURRENT_LOOKUPS = 48
"""With more, lookups that load a topic on a busy broker would time out, and be repeated."""
SLOW_LOOKUP_S = 2.0
"""The time after which a lookup stops counting, so that it cannot hold up other topics."""
REFUSED_S = 1.0
"""How long every lookup reports a broker that refused a connection. This saves a second lookup."""
MIN_LOOKUP_TIMEOUT_S = 2.0
"""The minimum timeout of a lookup. The broker may have to take over the topic first."""
MAX_LOAD_WAIT_S = 30.0
"""The timeout for opening a stream at a broker that has said that it is loading the topic."""
OPENS_WITHIN_S = 1.0
"""How long a lookup of a topic's partitions also tells the stream that follows it where to go."""
LOOKUP_TOPICS = SERVICE + "LookupTopics"
PRODUCE = SERVICE + "Produce"
CONSUME = SERVICE + "Consume"
REPLICATE = SERVICE + "Replicate"
WATCH_TOPICS = SERVICE + "WatchTopics"
MULTIPLEX = SERVICE + "Multiplex"
MAX_MULTIPLEXED_OPENING_BYTES = 1 << 20


_log = logging.getLogger(__name__)
_HUNG_UP = re.compile("Socket closed|reset by peer|Broken pipe|End of TCP stream|_ALERT_")
"""Matches gRPC's errors for a connection that the server closed abruptly.

Such an error may be the only sign that the client's and the server's TLS settings do not match.
"""
_NO_TLS = "if the broker requires TLS, begin its URL with magnetar+tls://"
_NO_CERTIFICATE = (
    "if the broker requires a client certificate, set tls_certificate_file_path to one from an"
    " authority that it trusts"
)


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """The connection settings of a client. Times are in seconds."""

    operation_timeout_s: float = 30.0
    """The timeout of a whole operation, including all attempts."""
    attempt_timeout_s: float = 5.0
    """How long one attempt waits for a broker that sends nothing."""
    tls: ClientTls = field(default_factory=ClientTls)
    keep_alive_s: float = 10.0
    """The longest time without a frame in either direction of a stream."""
    authentication: Authentication | None = field(default=None, repr=False)
    first_backoff_s: float = 0.05
    max_backoff_s: float = 1.0
    only_listed: bool = False
    """Whether to connect only to the brokers in the service URL.

    If true, requests for an unlisted broker are relayed through a listed broker.
    """
    listener_name: str = ""
    site_switch_s: float = 10.0
    site_provider: SiteProvider | None = None
    acts_for_callers: bool = False
    """Whether each request may have other credentials, as when a broker acts for its clients.

    Requests to an owner then share one Multiplex call that stays open. Each has its own header.
    """

    @property
    def keep_alive_ms(self) -> int:
        return max(round(self.keep_alive_s * 1000), 1)


def _check_size(request: bytes) -> None:
    """Raise InvalidArgument if the request exceeds the maximum frame size.

    gRPC's own error for an oversized request looks like a lost connection, so the client would keep
    retrying.
    """
    if len(request) > MAX_FRAME_BYTES:
        raise InvalidArgument(
            f"request too large: {len(request):,} bytes, more than the limit of"
            f" {MAX_FRAME_BYTES:,}; shorten the filter, names or properties in the request"
        )


@dataclass(frozen=True, slots=True)
class Owner:
    """The destination for requests about a topic.

    `address` is the topic's owner or, if `relay` is set, a broker that forwards requests to the
    owner. `via` is the address of the broker that served the lookup, and `here` says that
    this broker was the owner.
    """

    address: str
    via: str
    relay: bool
    here: bool = False

    @property
    def may_multiplex(self) -> bool:
        """Whether a stream to this owner can use the client's main call.

        Relayed streams get other calls, so that a load balancer can spread the relays.
        """
        return self.here or not self.relay


Open = Callable[[bool], bytes]
"""A function that builds a stream's first frame.

Its argument says whether the receiving broker should relay the stream to the topic's owner.
"""
Opened = Callable[[bytes], bool]
"""A function that handles a stream's first reply. If the reply is an error, the function raises it.

The function returns False if the broker asks the client to wait for another reply.
"""


def _owner(via: str, reply: pb.LookupReply) -> Owner:
    """Choose the address to connect to, given a lookup reply.

    `via` is the address to which the lookup was sent. If the broker there owns the topic, the
    client keeps using `via`, because the broker's advertised address may be unreachable.

    However, `via` may be a load balancer that sends the next connection to another broker. If `via`
    is not the advertised address, the client therefore asks for its stream to be relayed to the
    owner.
    """
    if reply.here or reply.relay:
        return Owner(via, via, relay=reply.relay or via != reply.owner_address, here=reply.here)
    return Owner(reply.owner_address, via, relay=False)


class _ThreadState(local):
    """The event loop last seen running in this thread."""

    loop: asyncio.AbstractEventLoop | None = None


_thread_state = _ThreadState()


def _forget_loops() -> None:
    global _thread_state
    _thread_state = _ThreadState()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_loops)


class Connections:
    """Connections to brokers, shared by all producers and consumers of a client."""

    def __init__(
        self, url: ServiceUrl, settings: ConnectionSettings, clock: Clock, random: Random
    ) -> None:
        self._url = url
        self.settings = settings
        self.clock = clock
        self.random = random
        self.default_namespace = DefaultNamespace()
        self.own_broker: OwnBroker | None = None
        """The broker in whose process this client runs. Only lookups reach it through gRPC."""
        self._channels = Channels(url, settings.tls)
        self.sites = Sites(url, settings.site_switch_s, settings.site_provider, clock)
        self.brokers = KnownBrokers(
            url,
            clock,
            enabled=not (settings.only_listed or settings.acts_for_callers),
            is_connected=self._channels.is_connected,
            probe=self._probe,
            list_brokers=self._list_brokers,
        )
        self._cluster_ids: WeakKeyDictionary[grpc.aio.Channel, str] = WeakKeyDictionary()
        self._verifying: SharedCalls[grpc.aio.Channel, pb.HelloReply] = SharedCalls()
        self._replaced_s = dict.fromkeys(url.all_addresses, -math.inf)
        self._relayed_owners = RelayedOwners(clock)
        self._met_through_proxy = FIFOCache[str, None](MAX_REMEMBERED)
        self._about_to_open = TTLCache[tuple[str, int], tuple[str, pb.LookupReply]](
            MAX_REMEMBERED, OPENS_WITHIN_S, clock.monotonic_s
        )
        """The last lookup, by topic and cluster. Each is used only once."""
        self._lookups = SoftLimit(CONCURRENT_LOOKUPS, SLOW_LOOKUP_S)
        self._lookup_calls = LookupCalls(
            clock,
            timeout_s=self._lookup_timeout_s(),
            start_lookup_topics=self._start_lookup_topics,
        )
        self._connecting: SharedCalls[str, grpc.aio.Channel] = SharedCalls()
        self._refused_address, self._refused_until_s = "", 0.0
        self._renewals = Renewals(
            clock,
            current=self._credentials,
            call=self._renew,
            on_failure=partial(discard_if_refused, settings.authentication),
        )
        self._multiplexed = MultiplexedCalls(
            clock, settings.keep_alive_ms, keep_open=settings.acts_for_callers
        )
        self._reached_broker = self._was_accepted = False
        self._wrong_ports: set[str] = set()
        self._last_failure = -math.inf, ""
        self.next_seed = 0
        """The index, among its site's addresses, of the broker that responded last."""
        self._next_watched = 0
        self._closed = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = os.getpid()

    def announce_app(self, version: str) -> None:
        """Tell brokers the version of the app on all connections that are opened from now on."""
        self._channels.app_version = version

    @property
    def used(self) -> bool:
        """Whether the connections have been used. The first use binds them to an event loop."""
        return self._loop is not None

    @property
    def loop_is_gone(self) -> bool:
        """Whether the connections' event loop is closed, or was inherited from a parent process by
        a fork.
        """
        return self._loop is not None and (self._loop.is_closed() or self._process != os.getpid())

    def enter(self) -> None:
        """Raise WrongEventLoop unless the caller runs in the event loop that first used the client.

        The check must be fast, because `send` runs it for every message. Asking asyncio for the
        running loop costs a system call, so the loop last seen in this thread is remembered. A
        thread runs only one loop at a time. If the remembered loop is still running, it is
        therefore the caller's loop.
        """
        known = self._loop
        if known is not None and _thread_state.loop is known and known.is_running():
            return
        loop = _get_running_loop()
        if self._loop is None:
            self._loop, self._process = loop, os.getpid()
        elif loop is not self._loop:
            raise WrongEventLoop(
                made_before_fork(self._process)
                if self._process != os.getpid()
                else "the client belongs to another event loop, where it was first used; create"
                " one client per event loop, or share a magnetar.sync client between threads"
            )
        _thread_state.loop = loop

    async def open_stream(
        self,
        topic: str,
        method: str,
        first_frame: Open,
        opened: Opened,
        deadline_s: float | None,
        *,
        unreachable: str = "",
        must_exist: bool = False,
        retry: tuple[type[MagnetarError], ...] = RETRYABLE,
        moved_to: str = "",
        own_call: bool = False,
    ) -> Stream:
        """Find the topic's owner and open a stream to it, retrying on failure.

        `deadline_s` is on the monotonic clock, and None means no deadline. The deadline no longer
        applies once the broker tells the client to wait, for example for exclusive producer access.
        If `must_exist` is true, a missing topic is not created. If `moved_to` is given, the first
        attempt goes to that address without a lookup. With `own_call`, the stream is not
        multiplexed.

        Only the error types in `retry` are retried; any other error is raised at once. At the
        deadline, raises ConnectionFailed or OperationTimeout.
        """
        return await self.with_valid_credentials(
            partial(
                self._open_stream,
                topic=topic,
                method=method,
                first_frame=first_frame,
                opened=opened,
                deadline_s=deadline_s,
                unreachable=unreachable,
                must_exist=must_exist,
                retry=retry,
                moved_to=moved_to,
                own_call=own_call,
            ),
            deadline_s,
        )

    async def with_valid_credentials[Result](
        self, operation: Callable[[], Awaitable[Result]], deadline_s: float | None = None
    ) -> Result:
        """Run the operation, and retry it for a while if the credentials are expired or
        unavailable.

        The retries give the application time to renew the credentials. If no broker has ever
        accepted this client's credentials, the error is raised at once. In any case, a cached token
        that is refused is replaced once.
        """
        retries, backoff = self.credential_retries(), self.backoff()
        refusal: Exception | None = None
        while True:
            left_s = math.inf if deadline_s is None else deadline_s - self.clock.monotonic_s()
            try:
                return await operation()
            except Exception as error:
                cut_short = left_s < self.settings.attempt_timeout_s
                if refusal is not None and cut_short and isinstance(error, OperationTimeout):
                    raise refusal from error
                refusal = error
                self._note_failure(error)
                pause_s = backoff.next_s()
                in_time = deadline_s is None or self.clock.monotonic_s() + pause_s < deadline_s
                may_retry = retries.replace_token(error) or (
                    self._was_accepted and in_time and retries.allow(error)
                )
                if not (may_retry and in_time):
                    raise
            await self.clock.sleep(pause_s)

    async def _open_stream(
        self,
        topic: str,
        method: str,
        first_frame: Open,
        opened: Opened,
        deadline_s: float | None,
        unreachable: str,
        must_exist: bool,
        retry: tuple[type[MagnetarError], ...],
        moved_to: str,
        own_call: bool,
    ) -> Stream:
        attempts = self._attempts(deadline_s)
        multiplex = may_share = method in (PRODUCE, CONSUME) and not own_call
        while True:
            owner = via = ""
            relay_left_out = False
            is_loading = False
            stream = None
            try:
                if moved_to and moved_to not in self._relayed_owners:
                    found, moved_to = Owner(moved_to, via, relay=False), ""
                else:
                    queued_s = self.clock.monotonic_s()
                    async with (
                        asyncio.timeout(attempts.left_s),
                        self._lookups.permit(),
                        self._lookup_timeout(attempts),
                    ):
                        reported = unreachable or self._refused_since(queued_s)
                        via, reply = await self._find_owner(topic, reported, must_exist)
                    found = _owner(via, reply)
                    is_loading = reply.loading
                owner = found.address
                async with self._attempt_timeout(attempts) as attempt:
                    cluster = self.sites.cluster_of(topic)
                    await self.reach(owner)
                    if multiplex and found.may_multiplex:
                        relay_left_out = found.relay
                        stream = await self._open_multiplexed(owner, method, first_frame(False))
                    elif may_share and found.relay and self._is_paced:
                        stream = await self._open_multiplexed(
                            owner, method, first_frame(True), self._multiplexed.relay_lane(owner)
                        )
                    elif method == REPLICATE:
                        stream = await self._open_multiplexed(
                            owner, method, first_frame(found.relay)
                        )
                    else:
                        stream = await self._open_at(owner, method, first_frame(found.relay))
                    self.sites.track(topic, cluster, stream)
                    stream.relayed = found.relay
                    attempt.follow(stream.frames_of_call)
                    if is_loading and (method == REPLICATE or not self._gets_empty_frames(stream)):
                        # Another attempt would only wait for the same load.
                        attempt.silence_s = max(attempt.silence_s, MAX_LOAD_WAIT_S)
                    await self._until_opened(stream, opened, attempts, attempt)
                    return stream
            except TimeoutError:
                failure: MagnetarError = self._timeout_error(owner)
            except retry as error:
                failure = error
            if relay_left_out:
                # A load balancer may have led the Multiplex call to another broker.
                multiplex = False
                if isinstance(failure, NotOwner):
                    continue
            reported_before = unreachable
            unreachable = self._note_failed_owner(failure, stream, owner=owner, via=via)
            if self._closed:
                raise failure
            # Reporting an unreachable owner may make another broker take over at once.
            await attempts.failed(
                failure, again_at_once=bool(unreachable) and unreachable != reported_before
            )

    def _gets_empty_frames(self, stream: Stream) -> bool:
        """Return whether the broker shows that it is alive while the stream's topic loads."""
        return isinstance(stream, MultiplexedStream) and self._is_paced

    @property
    def _is_paced(self) -> bool:
        """Whether Multiplex calls are paced. The brokers of one cluster need no pacing."""
        return not self.settings.acts_for_callers

    def _attempt_timeout(
        self, attempts: Attempts, frames: Callable[[], int] = int
    ) -> SilenceTimeout:
        silence_s = self.settings.attempt_timeout_s
        longest_s = max(silence_s, self.settings.operation_timeout_s, MAX_LOAD_WAIT_S)
        return SilenceTimeout(
            silence_s=silence_s, limit_s=attempts.limit_s(longest_s), frames=frames
        )

    def _lookup_timeout(self, attempts: Attempts) -> SilenceTimeout:
        return self._attempt_timeout(attempts, self._lookup_calls.frames_read)

    async def _until_opened(
        self, stream: Stream, opened: Opened, attempts: Attempts, attempt: SilenceTimeout
    ) -> None:
        """Wait until the broker opens the stream. Once it asks to wait, no timeout applies."""
        waiting = False
        while not await self._read_opening(stream, opened):
            if waiting:  # echo the broker's keep-alive, so that neither direction is idle
                await stream.write(b"")
            waiting = True
            attempts.deadline_s = None
            attempt.disable()

    def _note_failed_owner(
        self, failure: MagnetarError, stream: Stream | None, *, owner: str, via: str
    ) -> str:
        """Note a lost link or a timeout, and return the address to report as unreachable, or "".

        `via` is the broker that has answered the lookup.
        """
        if not owner or not isinstance(failure, LinkLost | OperationTimeout):
            return ""
        # To report an owner that is only slow would get all its streams relayed.
        is_slow = isinstance(failure, OperationTimeout) and stream and stream.broker_was_heard
        self.failed(owner, failure)
        return "" if owner == via or is_slow else owner

    def _refused_since(self, queued_s: float) -> str:
        """Return a broker that refused a connection while a lookup waited for its permit, or ""."""
        return self._refused_address if queued_s < self._refused_until_s else ""

    def own_broker_at(self, address: str) -> OwnBroker | None:
        """Return `own_broker` if the address leads to it."""
        own = self.own_broker
        return own if own is not None and address in own.addresses and not self._closed else None

    async def call_own_broker(
        self, own: OwnBroker, owner: Owner, method: str, request: Open
    ) -> bytes:
        """Like `call_owner`, for an owner in this process.

        No request or reply can be lost, so only the caller's overall timeout applies.
        """
        _check_size(frame := request(not owner.may_multiplex))
        header = await header_of(self.settings.authentication)
        return await own.call(method, frame, (("authorization", header),))

    async def call_owner(
        self,
        channel: grpc.aio.Channel,
        owner: Owner,
        method: str,
        request: Open,
        timeout_s: float,
        *,
        is_paced: bool = False,
    ) -> bytes:
        """Make one unary call to a topic's owner. Raises the same errors as `call_on`.

        With `is_paced`, the reply comes in a paced call, and a slow link pauses the timeout.
        """
        is_shared = self.settings.acts_for_callers and owner.may_multiplex
        if is_shared or (is_paced and self._is_paced):
            frame = request(owner.relay and not is_shared)
            if len(frame) <= MAX_MULTIPLEXED_OPENING_BYTES:
                stream = await self._open_multiplexed(owner.address, method, frame)
                try:
                    async with ReplyTimeout(stream, timeout_s):
                        return await stream.read()
                except TimeoutError as error:
                    raise self._timeout_error(owner.address) from error
                finally:
                    stream.close()
        return await self.call_on(channel, owner.address, method, request(owner.relay), timeout_s)

    async def owner_of(self, topic: str, unreachable: str = "", must_exist: bool = False) -> Owner:
        """Look up the topic's owner, without retrying.

        Raises OperationTimeout if the lookup takes too long, ConnectionFailed if no broker is
        reachable, and InvalidArgument if the topic is partitioned. An error from the broker is
        raised too.
        """
        try:
            async with self._lookup_timeout(self.attempts_for()):
                via, reply = await self._find_owner(topic, unreachable, must_exist)
        except TimeoutError as error:
            raise self._timeout_error() from error
        if reply.partitions:
            raise InvalidArgument(f"{reply.topic} is partitioned; specify one of its partitions")
        return _owner(via, reply)

    async def count_partitions(self, name: TopicName, *, must_exist: bool = False) -> int:
        """Like `partitions_of`, with the operation timeout, and no lookup if the name says 0."""
        return (await self.layout(name, must_exist=must_exist, opens=True)).readable_partitions

    async def layout(
        self, name: TopicName, *, must_exist: bool = False, opens: bool = False
    ) -> TopicLayout:
        """Like `count_partitions`, but also return the partitions that producers use."""
        if name.partition >= 0 or not name.persistent:
            return TopicLayout()
        deadline_s = self.clock.monotonic_s() + self.settings.operation_timeout_s
        return await self.layout_of(name.full, deadline_s, must_exist=must_exist, opens=opens)

    async def partitions_of(
        self, topic: str, deadline_s: float, *, must_exist: bool = False
    ) -> int:
        """Return the topic's number of readable partitions, or 0 if it is not partitioned."""
        return (await self.layout_of(topic, deadline_s, must_exist=must_exist)).readable_partitions

    async def layout_of(
        self, topic: str, deadline_s: float, *, must_exist: bool = False, opens: bool = False
    ) -> TopicLayout:
        """Look up the topic's partitions.

        A missing topic is created unless `must_exist` is set. With `opens`, the stream that the
        caller opens next needs no lookup of its own. Raises the same errors as `open_stream`.
        """
        via, reply = await self.with_valid_credentials(
            partial(self._look_up_with_retries, topic, deadline_s, must_exist), deadline_s
        )
        if opens and not reply.partitions:
            self._about_to_open[topic, self.sites.cluster_of(topic)] = via, reply
        layout = reply.layout
        return TopicLayout(
            layout.partitions or reply.partitions, reply.partitions, layout.epoch, layout.changing
        )

    async def _look_up_with_retries(
        self, topic: str, deadline_s: float, must_exist: bool
    ) -> tuple[str, pb.LookupReply]:
        attempts = self._attempts(deadline_s)
        while True:
            try:
                async with self._lookup_timeout(attempts):
                    return await self._look_up(topic, "", must_exist)
            except TimeoutError:
                failure: MagnetarError = self._timeout_error()
            except RETRYABLE as error:
                failure = error
            if self._closed:
                raise failure
            await attempts.failed(failure)

    async def open_watch(self, namespace: str, frame: bytes) -> Stream:
        """Send a WatchTopics request and return the stream of responses.

        Each call uses the next broker in the service URL. If the broker is unreachable, the error
        is raised either here or by the stream's first `read`.
        """
        addresses = self.sites.addresses_for(namespace)
        address = addresses[self._next_watched % len(addresses)]
        self._next_watched += 1
        try:
            async with (
                asyncio.timeout(self.settings.attempt_timeout_s),
                self.any_broker(address) as (chosen, channel),
            ):
                return await self.open_response_stream(channel, chosen, WATCH_TOPICS, frame)
        except TimeoutError as error:
            raise self._timeout_error(address) from error

    @asynccontextmanager
    async def any_broker(self, listed: str) -> AsyncIterator[tuple[str, grpc.aio.Channel]]:
        """Yield the address and channel for one attempt at a request that any broker serves.

        They are those of `listed`, which is in the service URL, or of another broker of its site.
        A failure of the block is recorded. Raises the same errors as `reach`.
        """
        self.enter()
        address = listed if self.settings.only_listed else await self.brokers.route(listed)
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

    async def unless_frozen(
        self, address: str, reply: Awaitable[bytes], responds: Callable[[float], Awaitable[bool]]
    ) -> bytes:
        """Wait for a reply that may take long. Raises OperationTimeout if the broker hangs."""
        attempt_s = self.settings.attempt_timeout_s
        replying = asyncio.ensure_future(reply)
        try:
            while not (await asyncio.wait([replying], timeout=attempt_s / 4))[0]:
                checking = asyncio.ensure_future(responds(attempt_s))
                try:
                    await asyncio.wait([replying, checking], return_when=asyncio.FIRST_COMPLETED)
                finally:
                    checking.cancel()
                if not replying.done() and (checking.cancelled() or not checking.result()):
                    raise self._timeout_error(address)
            return replying.result()
        finally:
            replying.cancel()
            await asyncio.gather(replying, return_exceptions=True)

    async def close(self) -> None:
        """Close all connections and their streams."""
        self._closed = True
        await self.brokers.close()
        await self.sites.close()
        await self._renewals.close()
        await self._multiplexed.close()
        await self._channels.close()

    def to_each_site(self) -> list[Connections]:
        """Return new connections for each cluster (site) in the service URL. The caller closes
        them.
        """
        settings = replace(self.settings, site_provider=None)
        sites = [
            Connections(ServiceUrl(site, self._url.tls), settings, self.clock, self.random)
            for site in self._url.sites
        ]
        for one in sites:
            one.brokers.inherit(self.brokers)
        return sites

    def backoff(self) -> Backoff:
        """Return a new backoff for attempts to reach a broker."""
        return Backoff(self.random, self.settings.first_backoff_s, self.settings.max_backoff_s)

    def credential_retries(self) -> CredentialRetries:
        """Return a new `CredentialRetries`, for use by one operation or one topic watch."""
        return CredentialRetries(
            self.settings.authentication, self.clock, self.settings.operation_timeout_s
        )

    def _attempts(self, deadline_s: float | None) -> Attempts:
        return Attempts(
            self.clock,
            self.random,
            deadline_s,
            self.backoff(),
            is_first_contact=lambda: not self._reached_broker,
            on_failure=self._note_failure,
        )

    def _note_failure(self, failure: Exception) -> None:
        if isinstance(failure, NotOwner):  # perhaps because a fallback site has refused the token
            discard_if_refused(self.settings.authentication, failure.__cause__)
        if isinstance(failure, LinkLost | OperationTimeout | Unauthorized):
            self._last_failure = self.clock.monotonic_s(), str(failure)

    def failure_since(self, time_s: float) -> str:
        """Return why a broker could last not be reached after that time, or "".

        It shows why an operation waits, long before that gives up.
        """
        failed_s, reason = self._last_failure
        return reason if failed_s >= time_s else ""

    def attempts_for(self, seconds: float | None = None) -> Attempts:
        """Return the retry state for a new operation.

        `seconds` is the time until the operation's deadline, and defaults to the operation timeout.
        """
        if seconds is None:
            seconds = self.settings.operation_timeout_s
        return self._attempts(self.clock.monotonic_s() + seconds)

    def _timeout_error(self, address: str = "") -> OperationTimeout:
        return OperationTimeout(f"no response from {address or ', '.join(self._url.all_addresses)}")

    async def _find_owner(
        self, topic: str, unreachable: str, must_exist: bool = False
    ) -> tuple[str, pb.LookupReply]:
        """Look up the topic's owner.

        If this client cannot reach the owner directly, ask another broker to relay requests to the
        owner.
        """
        if not unreachable and self.clock.monotonic_s() < self._refused_until_s:
            unreachable = self._refused_address
        known = self._about_to_open.pop((topic, self.sites.cluster_of(topic)), None)
        if known is None or unreachable or must_exist:
            known = await self._look_up(topic, unreachable, must_exist)
        via, reply = known
        if self._is_unlisted(reply.owner_address):
            reply.relay = True
        if not reply.here and not reply.relay and reply.owner_address in self._relayed_owners:
            via, reply = await self._look_up(topic, reply.owner_address, must_exist)
        elif reply.owner_address != unreachable and self._is_lost_behind_proxy(reply):
            # Its own address may be a black hole, so let the broker check whether it is alive.
            checked_via, checked = await self._look_up(topic, reply.owner_address, must_exist)
            if checked.owner_address != reply.owner_address:
                via = checked_via
                reply = checked
                if not reply.here and reply.owner_address in self._relayed_owners:
                    reply.relay = True
        if reply.here and via != reply.owner_address and not self.settings.only_listed:
            self._met_through_proxy[reply.owner_address] = None
        if reply.relay and not reply.here:
            self._relayed_owners[reply.owner_address] = None
        return via, reply

    def _is_lost_behind_proxy(self, reply: pb.LookupReply) -> bool:
        """Return whether a proxy used to lead to the owner, and now leads to another broker."""
        return (
            not reply.here
            and reply.owner_address in self._met_through_proxy
            and not self._channels.is_connected(reply.owner_address)
        )

    def _is_unlisted(self, address: str) -> bool:
        return self.settings.only_listed and address not in self._url.addresses

    async def _look_up(
        self, topic: str, unreachable: str, must_exist: bool = False
    ) -> tuple[str, pb.LookupReply]:
        request = pb.LookupRequest(
            topic=topic, unreachable_address=unreachable, must_exist=must_exist
        )
        return await self.sites.look_up(topic, partial(self._look_up_at, request))

    async def _look_up_at(
        self, request: pb.LookupRequest, addresses: tuple[str, ...]
    ) -> tuple[str, pb.LookupReply]:
        """Send the lookup to each address in turn until a broker responds.

        Start with the address that responded last time. Return the responding address and its
        reply.
        """
        failure: MagnetarError = ConnectionFailed("no broker in the service URL")
        first = self.next_seed  # concurrent lookups may change it
        for offset in range(len(addresses)):
            seed = (first + offset) % len(addresses)
            listed = addresses[seed]
            if listed == request.unreachable_address and len(addresses) > 1:
                continue
            try:
                async with self.any_broker(listed) as (address, channel):
                    reply = await self._send_lookup(channel, address, request)
            except (LinkLost, OperationTimeout) as error:
                failure = error
                continue
            except asyncio.CancelledError:  # the broker may keep responding and never finish
                self.next_seed = seed + 1
                raise
            self.next_seed = seed
            if reply.HasField("error"):
                failure = to_exception(reply.error)
                if isinstance(failure, ConnectionFailed):  # another broker may be healthy
                    self.next_seed += 1
                    self.brokers.failed(address)
                raise failure
            self._was_accepted = True
            # The address of a relayed owner may be for another listener, or lack TLS.
            owners = [] if reply.relay else [reply.owner_address]
            self.brokers.learn(source=address, cluster_id=reply.cluster_id, addresses=owners)
            self.brokers.responded(address)
            return address, reply
        raise failure

    async def _send_lookup(
        self, channel: grpc.aio.Channel, address: str, request: pb.LookupRequest
    ) -> pb.LookupReply:
        with self._channels.call(channel):
            route = Route(
                channel=channel,
                address=address,
                authorization=await header_of(self.settings.authentication),
                request_id=request_id.current(),
            )
            try:
                return await self._lookup_calls.look_up(route, request)
            except LinkLost, OperationTimeout:
                self._cluster_ids.pop(channel, None)
                raise

    def _start_lookup_topics(self, route: Route, frame: bytes) -> Stream:
        def begin(**more: Any) -> Any:
            method: Any = route.channel.unary_stream(LOOKUP_TOPICS)
            return method(frame, **more)

        metadata = self._metadata(route.address, LOOKUP_TOPICS, route.authorization)
        call = self._start_call(route.channel, route.address, begin, metadata)
        return Stream(call, route.address, route.channel)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The broker addresses of the first cluster (site) in the service URL."""
        return self._url.addresses

    async def _call(
        self,
        channel: grpc.aio.Channel,
        address: str,
        name: str,
        request: bytes,
        header: str | None = None,
    ) -> bytes:
        return await self.call_on(
            channel, address, SERVICE + name, request, self._lookup_timeout_s(), header
        )

    def _lookup_timeout_s(self) -> float:
        """Return the timeout for a lookup at one broker.

        It is shorter than the timeout of the whole attempt, to leave time for asking another
        broker.
        """
        attempt_s = self.settings.attempt_timeout_s
        return 0.9 * max(attempt_s / len(self._url.addresses), min(attempt_s, MIN_LOOKUP_TIMEOUT_S))

    async def _credentials(self) -> Presented:
        return await header_of(self.settings.authentication), self._channels.certificate()

    async def _renew(self, address: str, request: bytes, presented: Presented) -> bytes:
        return await self.call_on(
            await self.reach(address),
            address,
            RENEW_CREDENTIALS,
            request,
            self.settings.attempt_timeout_s,
            presented[0],
        )

    def _metadata(self, address: str, method: str, header: str) -> tuple[tuple[str, str], ...]:
        """Return the gRPC headers for a new call."""
        headers = {
            request_id.HEADER: self._request_id(method),
            "authorization": header,
            LISTENER_HEADER: self.settings.listener_name,
            CLUSTER_ID_HEADER: self.brokers.expected_cluster(address),
        }
        return tuple((name, value) for name, value in headers.items() if value)

    def _request_id(self, method: str) -> str:
        request = request_id.given_or_new(request_id.current(), self.random)
        _log.debug("calling %s as request %s", method, request, extra={"request_id": request})
        return request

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
        _check_size(request)
        with self._channels.call(channel):
            if header is None:
                header = await header_of(self.settings.authentication)
            return await self._invoke(channel, address, method, request, timeout_s, header)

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
                request, timeout=timeout_s, metadata=self._metadata(address, method, header)
            )
            return reply
        except grpc.aio.AioRpcError as error:
            self._cluster_ids.pop(channel, None)
            raise translated(error, address) from error
        except grpc.aio.UsageError as error:
            raise LinkLost(f"{address}: the channel was closed") from error
        except asyncio.CancelledError as error:
            raise cancelled(error, address, before) from None

    async def open_response_stream(
        self, channel: grpc.aio.Channel, address: str, method: str, frame: bytes
    ) -> Stream:
        """Send one request frame and return the stream of responses. Raises LinkLost."""
        _check_size(frame)

        def begin(**more: Any) -> Any:
            call: Any = channel.unary_stream(method)
            return call(frame, **more)

        return await self._begin(channel, address, method, begin)

    async def _begin(
        self, channel: grpc.aio.Channel, address: str, method: str, begin: Callable[..., Any]
    ) -> Stream:
        with self._channels.call(channel):
            header = await header_of(self.settings.authentication)
            call = self._start_call(
                channel, address, begin, self._metadata(address, method, header)
            )
        self._renewals.follow(address, call, (header, self._channels.certificate_of(channel)))
        return Stream(call, address, channel)

    def _start_call(
        self,
        channel: grpc.aio.Channel,
        address: str,
        begin: Callable[..., Any],
        metadata: tuple[tuple[str, str], ...],
    ) -> Any:
        try:
            return self._channels.stream(channel, begin(metadata=metadata))
        except grpc.aio.UsageError as error:
            raise LinkLost(f"{address}: the channel was closed") from error

    async def _open_multiplexed(
        self, address: str, method: str, frame: bytes, lane: Lane | None = None
    ) -> Stream:
        _check_size(frame)
        if len(frame) > MAX_MULTIPLEXED_OPENING_BYTES:
            return await self._open_at(address, method, frame)
        header = await header_of(self.settings.authentication)
        channel = await self.reach(address)
        opening = pb.OpenStream(
            method=method.removeprefix(SERVICE), request_id=self._request_id(method)
        )
        if self.settings.acts_for_callers:
            opening.authorization, header = header, ""
        presented = header, self._channels.certificate_of(channel)

        def begin(**more: Any) -> Any:
            return channel.stream_stream(MULTIPLEX)(**more)

        own = self.own_broker_at(address)

        def start_call() -> Stream:
            metadata = self._metadata(address, MULTIPLEX, header)
            if own is not None:
                return Stream(own.start_multiplex(metadata), address, channel)
            return Stream(self._start_call(channel, address, begin, metadata), address, channel)

        if lane is None:
            # Replicate streams pace themselves.
            lane = Lane(address, is_paced=method != REPLICATE and self._is_paced and own is None)
        stream = self._multiplexed.open(lane, presented, start_call, opening, frame)
        if method in (PRODUCE, CONSUME, REPLICATE):
            self._renewals.follow(address, stream.substream, presented)
        return stream

    async def _open_at(self, address: str, method: str, frame: bytes) -> Stream:
        _check_size(frame)
        channel = await self.reach(address)
        stream = await self._begin(
            channel, address, method, lambda **more: channel.stream_stream(method)(**more)
        )
        try:
            await stream.write(frame)
        except BaseException:
            stream.close()
            raise
        return stream

    async def _read_opening(self, stream: Stream, opened: Opened) -> bool:
        try:
            return opened(await stream.read())
        except BaseException:
            stream.close()
            raise

    async def reach(self, address: str) -> grpc.aio.Channel:
        """Return a channel to the broker, after checking that its release is supported.

        Raises LinkLost, OperationTimeout and NotSupported.
        """
        self.enter()
        if self._closed:
            raise AlreadyClosed("the client is closed; create a new one")
        if self._is_unlisted(address):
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

    async def _channel_to(self, address: str) -> grpc.aio.Channel:
        known = self._channels.known(address)
        if known is not None:
            return known
        await self._connecting.join(address, partial(self._connect, address))
        # Meanwhile, other calls may have filled that channel, or failed and closed it.
        channels = self._channels
        return channels.known(address) or channels.keep(address, channels.open(address))

    async def _connect(self, address: str) -> grpc.aio.Channel:
        channel = self._channels.open(address)
        try:
            check_broker(await self._hello(channel, address), address)
            self._reached_broker = True
            if address == self._refused_address:
                self._refused_until_s = 0.0
        except WrongPort as error:
            self._channels.close_soon(channel)
            self._wrong_ports.add(address)
            # After a first success, this may be a load balancer with no broker behind it yet.
            if self._reached_broker or not self._wrong_ports.issuperset(self._url.all_addresses):
                raise
            raise NoBroker(str(error)) from error
        except LinkLost as error:
            self._channels.close_soon(channel)
            self._refused_address = address
            self._refused_until_s = self.clock.monotonic_s() + REFUSED_S
            if self._reached_broker or not _HUNG_UP.search(str(error)):
                raise
            raise LinkLost(f"{error}; {_NO_CERTIFICATE if self._url.tls else _NO_TLS}") from error
        except BaseException:
            self._channels.close_soon(channel)
            raise
        return self._channels.keep(address, channel)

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
        if not self._channels.is_connected(address):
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
            now_s = self.clock.monotonic_s()
            if now_s - self._replaced_s[address] >= self._lookup_timeout_s():
                self._replaced_s[address] = now_s
                self._replace_connections(address)

    def _replace_connections(self, address: str) -> None:
        self._channels.retire(address)
        self._multiplexed.retire(address)

    def forget(self, address: str) -> None:
        """Use a new channel to an address after a failed call."""
        self._channels.forget(address)
