"""A broker's copy of one namespace's topology, which it may use while it has a lease (Q1)."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, override

from broker.cluster.links.link import Link, LinkContext
from broker.cluster.links.link_pb2 import Conditions, Empty, Open, Request, Response, Update
from broker.features.queues.leases import USED_LEASE_S
from broker.features.queues.records import decode_change, encode_change
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import Change
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError, TopicNotFound

RENEW_S: Final = 1.0


def update_request(change: Change, conditions: Conditions | None = None) -> Request:
    """Return the request that asks the coordinator to make a change."""
    return Request(update=Update(change=encode_change(change), conditions=conditions))


class Follower(Link):
    """The link to a namespace's coordinator. It receives the changes and renews the lease."""

    def __init__(
        self,
        context: LinkContext,
        namespace: str,
        find_owner: Callable[..., Awaitable[str]],
        on_closed: Callable[[], None],
    ) -> None:
        self._namespace = namespace
        self._find_owner = find_owner
        self._clock = context.clock
        self._topology = self._arriving = Topology()
        self._lease_end_s = 0.0
        self._renewed = Waiters()
        self._timer: asyncio.TimerHandle | None = None
        self._renewal = 0
        super().__init__(context, on_closed)

    @property
    def current(self) -> Topology | None:
        """The topology, or None if it may be outdated. Use it only until the next `await`."""
        self._used_s = now_s = self._clock.monotonic_s()  # like `touch`; this runs per message
        return self._topology if now_s < self._lease_end_s else None

    @property
    def leased(self) -> Topology | None:
        """Like `current`, but this does not keep the link from closing as idle."""
        return self._topology if self._clock.monotonic_s() < self._lease_end_s else None

    async def topology(self) -> Topology:
        """Wait for a lease. Raises the error with which the link has ended."""
        while (found := self.current) is None:
            if self.error is not None:
                raise self.error
            await self._renewed.wait()
        return found

    @property
    @override
    def is_busy(self) -> bool:
        """Whether a caller waits for a lease or a response. Renewals do not count."""
        return bool(self._renewed) or any(one != self._renewal for one in self._pending)

    @override
    def is_final(self, error: MagnetarError) -> bool:
        """Like `Link.is_final`, but retry after TopicNotFound while a caller is waiting.

        Only then is the internal topic created again, so that an unused namespace can be deleted.
        """
        return super().is_final(error) and not (self.is_busy and type(error) is TopicNotFound)

    @override
    async def find_owner(self, unreachable: str) -> str:
        return await self._find_owner(unreachable, create=self.is_busy)

    @override
    def opening(self) -> Open:
        self._stop_renewing()
        self._arriving = Topology()
        return Open(namespace=self._namespace)

    @override
    def opened(self, response: Response) -> None:
        self._topology = self._arriving
        self._granted(self.opened_s, response)

    @override
    def received(self, response: Response) -> None:
        """Apply the coordinator's changes, and confirm their version."""
        for change in response.changes:
            self._arriving.apply(decode_change(change))
        if response.version:
            self.send(Request(applied=response.version))

    def _granted(self, asked_s: float, response: Response | MagnetarError) -> None:
        if isinstance(response, Response):
            self._lease_end_s = asked_s + USED_LEASE_S
            self._renewed.wake()
            wait_s = asked_s + RENEW_S - self._clock.monotonic_s()
            self._timer = asyncio.get_running_loop().call_later(max(wait_s, 0), self._renew)

    def _renew(self) -> None:
        granted = partial(self._granted, self._clock.monotonic_s())
        self._renewal = self.request(Request(renew=Empty()), granted)

    def _stop_renewing(self) -> None:
        self.forget(self._renewal)
        if self._timer is not None:
            self._timer.cancel()

    @override
    def close(self, error: MagnetarError | None = None) -> None:
        """Release the lease, and end the link."""
        self._lease_end_s = 0.0
        self.send(Request(release=Empty()))
        super().close(error)

    @override
    def ended(self, error: MagnetarError) -> None:
        self._stop_renewing()
        self._renewed.wake()
