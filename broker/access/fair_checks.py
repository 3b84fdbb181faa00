"""Divides the pending password checks and their threads between tenants and clients."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from broker.api.requests import Principal
from magnetar.errors import ConnectionFailed
from tenants.user_cache import UserCache

MAX_SHARES: Final = 4
"""How many times its share a tenant may have pending, because new sources are still admitted."""


async def tenant_of(users: UserCache, tenant: str) -> str:
    """Return the tenant that a check counts for. All tenants without users count as one."""
    return tenant if tenant in await users.tenants() else ""


def _address_of(peer: str) -> str:
    """All addresses of an IPv6 /64 network count as one."""
    address = Principal(peer).host
    if ":" in address:
        with suppress(ValueError):
            parsed = IPv6Address(address)
            address = str(parsed.ipv4_mapped or parsed.packed[:8].hex())
    return address


@contextmanager
def _counted[Key](counts: Counter[Key], key: Key) -> Iterator[None]:
    counts[key] += 1
    try:
        yield
    finally:
        counts[key] -= 1
        if not counts[key]:
            del counts[key]


class CheckSource(NamedTuple):
    """The checks that have one share together.

    Behind a proxy, all clients have the same address. So the checks of a user name or a connection
    that already has one pending count apart from the others.
    """

    address: str
    repeats_name: bool = False
    repeats_connection: bool = False


class FairChecks:
    """Gives equal shares to the tenants with pending checks, and within a tenant to its sources.

    The threads serve both round-robin.
    """

    def __init__(self, max_pending: int, threads: int) -> None:
        self._max_pending = max_pending
        self._pending: dict[str, Counter[CheckSource]] = {}
        self._names = Counter[tuple[str, str, str]]()
        self._connections = Counter[tuple[str, str]]()
        self._waiting: dict[str, dict[CheckSource, deque[asyncio.Future[None]]]] = {}
        self._idle = threads
        self._threads = ThreadPoolExecutor(threads, "passwords")

    @contextmanager
    def admitted(self, tenant: str, peer: str, username: str) -> Iterator[CheckSource]:
        """Count a pending check. Raises ConnectionFailed if its source has used up its share."""
        address = _address_of(peer)
        name = (tenant, address, username)
        connection = (tenant, peer)
        source = CheckSource(
            address,
            repeats_name=name in self._names,
            repeats_connection=connection in self._connections,
        )
        counts = self._pending.setdefault(tenant, Counter())
        share = max(self._max_pending // len(self._pending), 1)
        own, total = counts[source], counts.total()
        if (own and own >= share // len(counts)) or total >= MAX_SHARES * share:
            raise ConnectionFailed(
                f"{total:,} checks are in progress for tenant {tenant or '(none)'}, and this"
                " client has used up its share (setting authentication.pending)"
            )
        try:
            with (
                _counted(counts, source),
                _counted(self._names, name),
                _counted(self._connections, connection),
            ):
                yield source
        finally:
            if not counts:
                del self._pending[tenant]

    async def run[Result](
        self, tenant: str, work: Callable[[], Result], source: CheckSource
    ) -> Result:
        """Call `work` in a thread when it is the turn of the tenant and the source."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(tenant, {}).setdefault(source, deque()).append(turn)
        self._start_next()
        try:
            await turn
            return await asyncio.wrap_future(self._threads.submit(work))
        finally:
            if not turn.cancelled():
                self._idle += 1
                self._start_next()

    def _start_next(self) -> None:
        while self._idle and self._waiting:
            sources = self._waiting.pop(tenant := next(iter(self._waiting)))
            turns = sources.pop(source := next(iter(sources)))
            turn = turns.popleft()
            if turns:
                sources[source] = turns
            if sources:
                self._waiting[tenant] = sources
            if not turn.cancelled():
                self._idle -= 1
                turn.set_result(None)
