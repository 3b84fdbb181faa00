"""Single requests to the owner of a topic."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import closing

from magnetar.errors import MagnetarError, NotOwner, OperationTimeout
from magnetar.links.connection import Connections, Open, Owner
from magnetar.links.credential_retries import says_out_of_date
from magnetar.links.stream import SERVICE, LinkLost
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
            attempts = self.connections.attempts_for(retry_timeout_s)
            while True:
                try:
                    owner = await self._find(must_exist)
                    return read(await self._call_once(owner, method, request, call_timeout_s))
                except RETRYABLE as error:
                    if says_out_of_date(error):  # they expired while the call waited at the broker
                        attempts = self.connections.attempts_for(retry_timeout_s)
                    await attempts.failed(error, again_at_once=self._failed(error))

        return await self.connections.with_valid_credentials(with_retries)

    async def stream(self, method: str, request: Open) -> AsyncGenerator[bytes]:
        """Send a request once, and yield the response frames."""
        owner = await self._find()
        try:
            channel = await self.connections.reach(owner.address)
            stream = await self.connections.open_response_stream(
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
        if (own := connections.own_broker_at(owner.address)) is not None:
            return await connections.call_own_broker(own, owner, method, request)
        try:
            async with asyncio.timeout(connections.settings.attempt_timeout_s):
                channel = await connections.reach(owner.address)
        except TimeoutError as error:
            raise OperationTimeout(f"no response from {owner.address}") from error
        if cluster != connections.sites.cluster_of(self.topic):
            raise NotOwner(f"{self.topic} has moved to another site")
        began_s = connections.clock.monotonic_s()
        is_paced = self._may_be_slow and method == "Receive"
        try:
            return await connections.call_owner(
                channel, owner, SERVICE + method, request, timeout_s, is_paced=is_paced
            )
        except LinkLost, OperationTimeout:
            waited_s = connections.clock.monotonic_s() - began_s
            self._may_be_slow |= waited_s >= min(timeout_s, PING_TIMEOUT_MS / 1000) * 0.9
            raise

    async def _find(self, must_exist: bool = False) -> Owner:
        if self._owner is None:
            self._owner = await self.connections.owner_of(self.topic, self._unreachable, must_exist)
            self._unreachable, self._cluster = "", self.connections.sites.cluster_of(self.topic)
        return self._owner

    def _failed(self, error: MagnetarError) -> bool:
        """Forget the cached owner, and return whether to retry without a backoff."""
        owner, self._owner = self._owner, None
        if owner is None:
            return False
        if isinstance(error, LinkLost | OperationTimeout):
            self.connections.failed(owner.address, error)
        if isinstance(error, LinkLost | OperationTimeout) and owner.address != owner.via:
            reported_before, self._unreachable = self._unreachable, owner.address
            return reported_before != owner.address
        return False
