"""Single requests to the owner of a topic."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import closing

from magnetar.concurrency.after_fork import grpc
from magnetar.errors import MagnetarError, NotOwner, OperationTimeout
from magnetar.links.broker_channels import check_request_size
from magnetar.links.connection import Connections
from magnetar.links.credential_retries import header_of, says_out_of_date
from magnetar.links.own_broker import OwnBroker
from magnetar.links.owner_lookup import Owner
from magnetar.links.reply_timeout import ReplyTimeout
from magnetar.links.stream import SERVICE, LinkLost
from magnetar.links.stream_opener import MAX_MULTIPLEXED_OPENING_BYTES, Open
from magnetar.wire.errors import RETRYABLE
from magnetar.wire.options import PING_TIMEOUT_MS


class OwnerCalls:
    """Sends requests to a topic's owner. The owner's address is cached until a call fails."""

    def __init__(self, connections: Connections, topic: str) -> None:
        self.connections = connections
        self.topic = topic
        self._owner: Owner | None = None
        self._unreachable = ""
        self._cluster = 0
        self._may_be_slow = False
        """Whether a call has failed as a large reply does on a slow link. Pulls are then paced."""

    async def call[Reply](
        self,
        method: str,
        request: Open,
        read: Callable[[bytes], Reply],
        *,
        call_timeout_s: float,
        retry_timeout_s: float,
        must_exist: bool = False,
    ) -> Reply:
        """Send a request with retries, and return the response as parsed by the function `read`.

        `call_timeout_s` limits each attempt. An error that is not retryable is raised at once. When
        `retry_timeout_s` has passed, the last retryable error is raised, and the request may or may
        not have taken effect. With `must_exist`, the lookup does not create a missing topic.
        """

        async def with_retries() -> Reply:
            attempts = self.connections.retries.attempts_for(retry_timeout_s)
            while True:
                try:
                    owner = await self._find(must_exist)
                    return read(await self._call_once(owner, method, request, call_timeout_s))
                except RETRYABLE as error:
                    if says_out_of_date(error):  # they expired while the call waited at the broker
                        attempts = self.connections.retries.attempts_for(retry_timeout_s)
                    await attempts.failed(error, again_at_once=self._failed(error))

        return await self.connections.retries.with_valid_credentials(with_retries)

    async def stream(self, method: str, request: Open) -> AsyncGenerator[bytes]:
        """Send a request once, and yield the response frames."""
        owner = await self._find()
        try:
            channel = await self.connections.channels.reach(owner.address)
            stream = await self.connections.streams.open_response_stream(
                channel, owner.address, SERVICE + method, request(owner.relay)
            )
            with closing(stream):
                while True:
                    yield await stream.read()
        except RETRYABLE as error:
            self._failed(error)
            raise

    @property
    def unreachable(self) -> str:
        """The address of the owner that the next lookup reports as unreachable, if any."""
        return self._unreachable

    async def _call_once(self, owner: Owner, method: str, request: Open, timeout_s: float) -> bytes:
        connections, cluster = self.connections, self._cluster
        if (own := connections.channels.own_broker_at(owner.address)) is not None:
            return await self._call_own_broker(own, owner, method, request)
        try:
            async with asyncio.timeout(connections.settings.attempt_timeout_s):
                channel = await connections.channels.reach(owner.address)
        except TimeoutError as error:
            raise OperationTimeout(f"no response from {owner.address}") from error
        if cluster != connections.sites.cluster_of(self.topic):
            raise NotOwner(f"{self.topic} has moved to another site")
        began_s = connections.clock.monotonic_s()
        is_paced = self._may_be_slow and method == "Receive"
        try:
            return await self._call_owner(
                channel, owner, SERVICE + method, request, timeout_s, is_paced=is_paced
            )
        except LinkLost, OperationTimeout:
            waited_s = connections.clock.monotonic_s() - began_s
            self._may_be_slow |= waited_s >= min(timeout_s, PING_TIMEOUT_MS / 1000) * 0.9
            raise

    async def _call_own_broker(
        self, own: OwnBroker, owner: Owner, method: str, request: Open
    ) -> bytes:
        """Make one call to an owner in this process.

        No request or reply can be lost, so only the caller's overall timeout applies.
        """
        check_request_size(frame := request(not owner.may_multiplex))
        header = await header_of(self.connections.settings.authentication)
        return await own.call(method, frame, (("authorization", header),))

    async def _call_owner(
        self,
        channel: grpc.aio.Channel,
        owner: Owner,
        method: str,
        request: Open,
        timeout_s: float,
        *,
        is_paced: bool = False,
    ) -> bytes:
        """Make one unary call. Raises the same errors as `BrokerChannels.call_on`.

        With `is_paced`, the reply comes in a paced call, and a slow link pauses the timeout.
        """
        connections = self.connections
        is_shared = connections.settings.acts_for_callers and owner.may_multiplex
        if is_shared or (is_paced and connections.settings.is_paced):
            frame = request(owner.relay and not is_shared)
            if len(frame) <= MAX_MULTIPLEXED_OPENING_BYTES:
                stream = await connections.streams.open_multiplexed(owner.address, method, frame)
                try:
                    async with ReplyTimeout(stream, timeout_s):
                        return await stream.read()
                except TimeoutError as error:
                    raise connections.channels.timeout_error(owner.address) from error
                finally:
                    stream.close()
        return await connections.channels.call_on(
            channel, owner.address, method, request(owner.relay), timeout_s
        )

    async def _find(self, must_exist: bool = False) -> Owner:
        if self._owner is None:
            self._owner = await self.connections.lookup.owner_of(
                self.topic, self._unreachable, must_exist
            )
            self._unreachable, self._cluster = "", self.connections.sites.cluster_of(self.topic)
        return self._owner

    def _failed(self, error: MagnetarError) -> bool:
        """Forget the cached owner, and return whether to retry without a backoff."""
        owner, self._owner = self._owner, None
        if owner is None:
            return False
        if isinstance(error, LinkLost | OperationTimeout):
            self.connections.channels.failed(owner.address, error)
        if isinstance(error, LinkLost | OperationTimeout) and owner.address != owner.via:
            reported_before, self._unreachable = self._unreachable, owner.address
            return reported_before != owner.address
        return False
