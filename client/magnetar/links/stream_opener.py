"""Opens streams to brokers. Streams carry raw frames, which callers encode and decode."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from magnetar.concurrency.after_fork import grpc
from magnetar.errors import (
    MagnetarError,
    NotOwner,
    OperationTimeout,
)
from magnetar.links.attempts import Attempts
from magnetar.links.broker_channels import BrokerChannels, check_request_size
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.credential_retries import discard_if_refused, header_of
from magnetar.links.multiplexing import Lane, MultiplexedCalls, MultiplexedStream
from magnetar.links.owner_lookup import Owner, OwnerLookup
from magnetar.links.renewals import Presented, Renewals
from magnetar.links.retries import MAX_LOAD_WAIT_S, OperationRetries
from magnetar.links.silence_timeout import SilenceTimeout
from magnetar.links.sites import Sites
from magnetar.links.stream import (
    SERVICE,
    LinkLost,
    Stream,
)
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import RETRYABLE
from magnetar.wire.renewal import RENEW_CREDENTIALS

PRODUCE = SERVICE + "Produce"
CONSUME = SERVICE + "Consume"
REPLICATE = SERVICE + "Replicate"
WATCH_TOPICS = SERVICE + "WatchTopics"
MULTIPLEX = SERVICE + "Multiplex"
MAX_MULTIPLEXED_OPENING_BYTES = 1 << 20

Open = Callable[[bool], bytes]
"""A function that builds a stream's first frame.

Its argument says whether the receiving broker should relay the stream to the topic's owner.
"""
Opened = Callable[[bytes], bool]
"""A function that handles a stream's first reply. If the reply is an error, the function raises it.

The function returns False if the broker asks the client to wait for another reply.
"""


class StreamOpener:
    """Opens a client's streams, and renews their credentials while they are open."""

    def __init__(
        self,
        settings: ConnectionSettings,
        clock: Clock,
        *,
        channels: BrokerChannels,
        multiplexed: MultiplexedCalls,
        lookup: OwnerLookup,
        sites: Sites,
        retries: OperationRetries,
    ) -> None:
        self._settings = settings
        self._channels = channels
        self._multiplexed = multiplexed
        self._lookup = lookup
        self._sites = sites
        self._retries = retries
        self._renewals = Renewals(
            clock,
            current=self._credentials,
            call=self._renew,
            on_failure=partial(discard_if_refused, settings.authentication),
        )
        self._next_watched = 0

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
        return await self._retries.with_valid_credentials(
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
        attempts = self._retries.attempts_until(deadline_s)
        multiplex = may_share = method in (PRODUCE, CONSUME) and not own_call
        while True:
            address = via = ""
            relay_left_out = False
            is_loading = False
            stream = None
            try:
                if moved_to and not self._lookup.needs_relay(moved_to):
                    owner, moved_to = Owner(moved_to, via="", relay=False), ""
                else:
                    owner, is_loading = await self._lookup.owner_for_stream(
                        topic, attempts, unreachable=unreachable, must_exist=must_exist
                    )
                address, via = owner.address, owner.via
                async with self._retries.attempt_timeout(attempts) as attempt:
                    cluster = self._sites.cluster_of(topic)
                    await self._channels.reach(address)
                    if multiplex and owner.may_multiplex:
                        relay_left_out = owner.relay
                        stream = await self.open_multiplexed(address, method, first_frame(False))
                    elif may_share and owner.relay and self._settings.is_paced:
                        stream = await self.open_multiplexed(
                            address,
                            method,
                            first_frame(True),
                            self._multiplexed.relay_lane(address),
                        )
                    elif method == REPLICATE:
                        stream = await self.open_multiplexed(
                            address, method, first_frame(owner.relay)
                        )
                    else:
                        stream = await self._open_at(address, method, first_frame(owner.relay))
                    self._sites.track(topic, cluster, stream)
                    stream.relayed = owner.relay
                    attempt.follow(stream.frames_of_call)
                    if is_loading and (method == REPLICATE or not self._gets_empty_frames(stream)):
                        # Another attempt would only wait for the same load.
                        attempt.silence_s = max(attempt.silence_s, MAX_LOAD_WAIT_S)
                    await self._until_opened(stream, opened, attempts, attempt)
                    return stream
            except TimeoutError:
                failure: MagnetarError = self._channels.timeout_error(address)
            except retry as error:
                failure = error
            if relay_left_out:
                # A load balancer may have led the Multiplex call to another broker.
                multiplex = False
                if isinstance(failure, NotOwner):
                    continue
            reported_before = unreachable
            unreachable = self._note_failed_owner(failure, stream, owner=address, via=via)
            if self._channels.is_closed:
                raise failure
            # Reporting an unreachable owner may make another broker take over at once.
            await attempts.failed(
                failure, again_at_once=bool(unreachable) and unreachable != reported_before
            )

    def _gets_empty_frames(self, stream: Stream) -> bool:
        """Return whether the broker shows that it is alive while the stream's topic loads."""
        return isinstance(stream, MultiplexedStream) and self._settings.is_paced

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

    async def _read_opening(self, stream: Stream, opened: Opened) -> bool:
        try:
            return opened(await stream.read())
        except BaseException:
            stream.close()
            raise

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
        self._channels.failed(owner, failure)
        return "" if owner == via or is_slow else owner

    async def open_watch(self, namespace: str, frame: bytes) -> Stream:
        """Send a WatchTopics request and return the stream of responses.

        Each call uses the next broker in the service URL. If the broker is unreachable, the error
        is raised either here or by the stream's first `read`.
        """
        addresses = self._sites.addresses_for(namespace)
        address = addresses[self._next_watched % len(addresses)]
        self._next_watched += 1
        try:
            async with (
                asyncio.timeout(self._settings.attempt_timeout_s),
                self._channels.any_broker(address) as (chosen, channel),
            ):
                return await self.open_response_stream(channel, chosen, WATCH_TOPICS, frame)
        except TimeoutError as error:
            raise self._channels.timeout_error(address) from error

    async def open_response_stream(
        self, channel: grpc.aio.Channel, address: str, method: str, frame: bytes
    ) -> Stream:
        """Send one request frame and return the stream of responses. Raises LinkLost."""
        check_request_size(frame)

        def begin(**more: Any) -> Any:
            call: Any = channel.unary_stream(method)
            return call(frame, **more)

        return await self._begin(channel, address, method, begin)

    async def open_multiplexed(
        self, address: str, method: str, frame: bytes, lane: Lane | None = None
    ) -> Stream:
        """Open a stream in a shared Multiplex call, unless its first frame is too large."""
        check_request_size(frame)
        if len(frame) > MAX_MULTIPLEXED_OPENING_BYTES:
            return await self._open_at(address, method, frame)
        header = await header_of(self._settings.authentication)
        channel = await self._channels.reach(address)
        opening = pb.OpenStream(
            method=method.removeprefix(SERVICE), request_id=self._channels.new_request_id(method)
        )
        if self._settings.acts_for_callers:
            opening.authorization, header = header, ""
        presented = header, self._channels.pool.certificate_of(channel)

        def begin(**more: Any) -> Any:
            return channel.stream_stream(MULTIPLEX)(**more)

        own = self._channels.own_broker_at(address)

        def start_call() -> Stream:
            metadata = self._channels.metadata(address, MULTIPLEX, header)
            if own is not None:
                return Stream(own.start_multiplex(metadata), address, channel)
            return Stream(
                self._channels.start_call(channel, address, begin, metadata), address, channel
            )

        if lane is None:
            # Replicate streams pace themselves.
            lane = Lane(
                address, is_paced=method != REPLICATE and self._settings.is_paced and own is None
            )
        stream = self._multiplexed.open(lane, presented, start_call, opening, frame)
        if method in (PRODUCE, CONSUME, REPLICATE):
            self._renewals.follow(address, stream.substream, presented)
        return stream

    async def _open_at(self, address: str, method: str, frame: bytes) -> Stream:
        check_request_size(frame)
        channel = await self._channels.reach(address)
        stream = await self._begin(
            channel, address, method, lambda **more: channel.stream_stream(method)(**more)
        )
        try:
            await stream.write(frame)
        except BaseException:
            stream.close()
            raise
        return stream

    async def _begin(
        self, channel: grpc.aio.Channel, address: str, method: str, begin: Callable[..., Any]
    ) -> Stream:
        with self._channels.pool.call(channel):
            header = await header_of(self._settings.authentication)
            call = self._channels.start_call(
                channel, address, begin, self._channels.metadata(address, method, header)
            )
        self._renewals.follow(address, call, (header, self._channels.pool.certificate_of(channel)))
        return Stream(call, address, channel)

    async def _credentials(self) -> Presented:
        return await header_of(self._settings.authentication), self._channels.pool.certificate()

    async def _renew(self, address: str, request: bytes, presented: Presented) -> bytes:
        return await self._channels.call_on(
            await self._channels.reach(address),
            address,
            RENEW_CREDENTIALS,
            request,
            self._settings.attempt_timeout_s,
            presented[0],
        )

    async def close(self) -> None:
        """Stop renewing credentials, and end the Multiplex calls."""
        await self._renewals.close()
        await self._multiplexed.close()
