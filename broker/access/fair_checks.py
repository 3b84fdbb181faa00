"""Divides the pending password checks and the hashing threads between tenants."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TypeVar

from broker.settings import AuthenticationLimits
from magnetar.errors import ConnectionFailed

Result = TypeVar("Result")


class FairChecks:
    """Gives each tenant that has pending checks an equal share, and serves them round-robin."""

    def __init__(self, limits: AuthenticationLimits) -> None:
        self._max_pending = limits.pending
        self._pending: Counter[str] = Counter()
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}
        self._idle = limits.hashing_threads
        self._threads = ThreadPoolExecutor(limits.hashing_threads, "passwords")

    @contextmanager
    def admitted(self, tenant: str) -> Iterator[None]:
        """Count a pending check. Raises ConnectionFailed if the tenant has used up its share."""
        count = self._pending[tenant]
        if count and count >= self._max_pending // len(self._pending):
            raise ConnectionFailed(
                f"{count:,} checks are in progress for tenant {tenant or '(none)'}, which is"
                " its share (setting authentication.pending)"
            )
        self._pending[tenant] += 1
        try:
            yield
        finally:
            self._pending[tenant] -= 1
            if not self._pending[tenant]:
                del self._pending[tenant]

    async def run(self, tenant: str, work: Callable[[], Result]) -> Result:
        """Call `work` in a thread when it is the tenant's turn."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(tenant, deque()).append(turn)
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
            tenant = next(iter(self._waiting))
            turns = self._waiting.pop(tenant)
            turn = turns.popleft()
            if turns:
                self._waiting[tenant] = turns
            if not turn.cancelled():
                self._idle -= 1
                turn.set_result(None)
