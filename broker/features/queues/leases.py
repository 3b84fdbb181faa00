"""Keeps the brokers' copies of a topology up to date.

A broker routes by its copy only while it has a lease (Q1). A change is confirmed once each broker
has applied it or has lost its lease (Q2).
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final

from broker.cluster.links.link_pb2 import Response
from broker.cluster.links.session import LinkSession
from broker.features.queues.records import LeasesChanged, QueueRecord, QueueStore, encode_change
from broker.features.queues.routing.values import Change
from broker.topic.on_done import OnDone, done
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

LEASE_S: Final = 3.0
USED_LEASE_S: Final = 2.7
"""The part of a lease that its holder uses, in case its clock runs slower."""
CHANGES_PER_RESPONSE: Final = 100


@dataclass(eq=False, slots=True)
class Lease:
    """One broker's right to route until `end_s`, and the last version that it has applied."""

    session: LinkSession
    version: int
    end_s: float = 0.0
    is_released: bool = False


class Leases:
    """The leases that a coordinator has granted. It also writes and distributes the changes."""

    def __init__(
        self, store: QueueStore, write: Callable[[QueueRecord, OnDone], None], clock: Clock
    ) -> None:
        self._store = store
        self._write = write
        self._clock = clock
        self._leases: dict[Lease, None] = {}
        self._version = self._durable_version = 0
        self._last_write_ended = asyncio.Event()
        self._earlier_end_s = clock.monotonic_s() + LEASE_S if store.has_leases else 0.0
        """When the leases of the previous owner have ended (Q3)."""
        self._sole_owner_until_s = 0.0
        """No later owner can have confirmed a change before this time."""
        self._applied = Waiters()

    def __bool__(self) -> bool:
        return bool(self._leases)

    def add(self, session: LinkSession) -> Lease:
        """Start sending changes to a broker. Its lease is not valid until `grant` is called."""
        lease = Lease(session, self._version)
        self._leases[lease] = None
        return lease

    def grant(self, lease: Lease, request_id: int, snapshot: Iterable[Change] = ()) -> None:
        """Start or renew a lease, after a write has shown that this broker is the owner (Q1)."""
        lease.end_s = self._clock.monotonic_s() + LEASE_S
        version = self._version

        def written(error: MagnetarError | None) -> None:
            if error is None:
                remaining = map(encode_change, snapshot)
                while changes := [*islice(remaining, CHANGES_PER_RESPONSE)]:
                    lease.session.respond(Response(changes=changes))
                lease.session.respond(Response(id=request_id, version=version))

        self._confirm_ownership(written)

    def _confirm_ownership(self, on_done: OnDone) -> None:
        until_s = self._clock.monotonic_s() + USED_LEASE_S

        def written(error: MagnetarError | None) -> None:
            if error is None and self._store.has_leases:
                self._sole_owner_until_s = until_s
            on_done(error)

        self._store.apply(record := LeasesChanged(True))
        self._write(record, written)

    def applied(self, lease: Lease, version: int) -> None:
        """Note that a broker has applied the changes up to `version`."""
        lease.version = version
        self._applied.wake()

    def release(self, lease: Lease) -> None:
        """End a lease early, because its broker has stopped using it."""
        lease.is_released = True
        self._leases.pop(lease, None)
        self._applied.wake()
        self.forget_ended()

    def forget_ended(self) -> None:
        """Drop the expired leases of closed links.

        If none is left, store that, so that the next owner need not wait.
        """
        now_s = self._clock.monotonic_s()
        for lease in [one for one in self._leases if one.session.closed and one.end_s <= now_s]:
            del self._leases[lease]
        if self._store.has_leases and not self._leases and self._earlier_end_s <= now_s:
            self._sole_owner_until_s = 0.0
            self._store.apply(record := LeasesChanged(False))
            self._write(record, lambda _error: None)

    def change(self, change: Change) -> None:
        """Apply a change here at once, and at the other brokers when it is durable."""
        self._store.apply(change)
        self._version += 1
        version, leases = self._version, [*self._leases]
        self._last_write_ended = ended = asyncio.Event()

        def written(error: MagnetarError | None) -> None:
            if error is None:
                self._durable_version = version
                response = Response(changes=[encode_change(change)], version=version)
                for lease in leases:
                    lease.session.respond(response)
            ended.set()

        self._write(change, written)

    async def settled(self) -> None:
        """Wait until all changes so far are durable, and no broker routes without them (Q2)."""
        clock, version = self._clock, self._version
        ends_s = [(one, one.end_s) for one in self._leases]  # a renewal arrives after the changes
        is_sole_owner = clock.monotonic_s() < self._sole_owner_until_s
        if is_sole_owner and self._durable_version < version:
            await self._last_write_ended.wait()
        if self._durable_version < version or not is_sole_owner:  # this also reports a failed write
            await done(self._confirm_ownership)
        while True:
            behind = [end for one, end in ends_s if one.version < version and not one.is_released]
            if (left_s := max([self._earlier_end_s, *behind]) - clock.monotonic_s()) <= 0:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._applied.wait()

    def end_sessions(self, error: MagnetarError) -> None:
        """End the link of each broker with `error`."""
        for lease in [*self._leases]:
            lease.session.end(error)
