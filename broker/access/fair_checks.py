"""Divides the pending password checks and the hashing threads between tenants and addresses."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from ipaddress import IPv6Address
from typing import Final, TypeVar

from broker.api.requests import Principal
from broker.settings import AuthenticationLimits
from magnetar.errors import ConnectionFailed
from tenants.users import UserCache

MAX_SHARES: Final = 4
"""How many times its share a tenant may have pending, because new addresses are still admitted."""

Result = TypeVar("Result")


async def share_of(users: UserCache, tenant: str, peer: str) -> tuple[str, str]:
    """Return the tenant and the address that a check counts for.

    All tenants without users count as one, and so do the addresses of an IPv6 /64 network.
    """
    address = Principal(peer).host
    if ":" in address:
        with suppress(ValueError):
            parsed = IPv6Address(address)
            address = str(parsed.ipv4_mapped or parsed.packed[:8].hex())
    return tenant if tenant in await users.tenants() else "", address


class FairChecks:
    """Gives equal shares to the tenants with pending checks, and within a tenant to its addresses.

    The threads serve both round-robin.
    """

    def __init__(self, limits: AuthenticationLimits) -> None:
        self._max_pending = limits.pending
        self._pending: dict[str, Counter[str]] = {}
        self._waiting: dict[str, dict[str, deque[asyncio.Future[None]]]] = {}
        self._idle = limits.hashing_threads
        self._threads = ThreadPoolExecutor(limits.hashing_threads, "passwords")

    @contextmanager
    def admitted(self, tenant: str, address: str = "") -> Iterator[None]:
        """Count a pending check. Raises ConnectionFailed if the address has used up its share."""
        counts = self._pending.setdefault(tenant, Counter())
        share = max(self._max_pending // len(self._pending), 1)
        own, total = counts[address], counts.total()
        if (own and own >= share // len(counts)) or total >= MAX_SHARES * share:
            raise ConnectionFailed(
                f"{total:,} checks are in progress for tenant {tenant or '(none)'}, and this"
                " address has used up its share (setting authentication.pending)"
            )
        counts[address] += 1
        try:
            yield
        finally:
            counts[address] -= 1
            if not counts[address]:
                del counts[address]
            if not counts:
                del self._pending[tenant]

    async def run(self, tenant: str, work: Callable[[], Result], address: str = "") -> Result:
        """Call `work` in a thread when it is the turn of the tenant and the address."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(tenant, {}).setdefault(address, deque()).append(turn)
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
            addresses = self._waiting.pop(tenant := next(iter(self._waiting)))
            turns = addresses.pop(address := next(iter(addresses)))
            turn = turns.popleft()
            if turns:
                addresses[address] = turns
            if addresses:
                self._waiting[tenant] = addresses
            if not turn.cancelled():
                self._idle -= 1
                turn.set_result(None)
