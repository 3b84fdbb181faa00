"""Admits the loads of topics by their work, and times out only those that make no progress.

The size of a load is unknown when it starts. So many may start, and one that turns out to be large
waits for one of a few further permits. Large loads thus finish one after another, and small ones
pass them. The code that reads and replays reports to the load of its task, if there is one.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Final

CONCURRENT_LOADS: Final = 128
"""With more, all loads of a mass takeover would finish late, and their requests would time out."""
CONCURRENT_LARGE_LOADS: Final = 2
LARGE_ENTRIES: Final = 5_000
LARGE_BYTES: Final = 4 << 20
SLOW_LOAD_S: Final = 2.0
"""A load without progress for this long returns its permit, so that it holds up no other topic."""
COST_PER_TURN: Final = 128 << 10
"""The `replay_cost` of what all loads together replay in one turn of the event loop."""

_current: ContextVar[Load | None] = ContextVar("load", default=None)


class LoadAdmission:
    """The permits for the loads of one broker."""

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self._permits = asyncio.Semaphore(CONCURRENT_LOADS)
        self.large_permits = asyncio.Semaphore(CONCURRENT_LARGE_LOADS)
        self._turn_cost = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @asynccontextmanager
    async def admitted(self) -> AsyncIterator[None]:
        """Run the block as a load. Raises TimeoutError after `timeout_s` without progress."""
        await self._permits.acquire()
        async with asyncio.timeout(None) as timeout:
            load = Load(self, self._permits, timeout)
            _current.set(load)
            try:
                yield
            finally:
                load.end()

    async def wait_for_turn(self, cost: int) -> None:
        """Wait, first in and first out, for a turn of the event loop with room for more work."""
        if self._turn_cost < COST_PER_TURN:
            if not self._turn_cost:
                asyncio.get_running_loop().call_soon(self._next_turn)
            self._turn_cost += max(cost, 1)
        else:
            turn = asyncio.get_running_loop().create_future()
            self._waiting.append((max(cost, 1), turn))
            await turn

    def _next_turn(self) -> None:
        self._turn_cost = 0
        while self._waiting and self._turn_cost < COST_PER_TURN:
            cost, turn = self._waiting.popleft()
            if not turn.cancelled():
                self._turn_cost += cost
                turn.set_result(None)
        if self._turn_cost:
            asyncio.get_running_loop().call_soon(self._next_turn)


class Load:
    """The progress and the permit of one load."""

    def __init__(
        self, admission: LoadAdmission, permit: asyncio.Semaphore, timeout: asyncio.Timeout
    ) -> None:
        self._admission = admission
        self._permit: asyncio.Semaphore | None = permit
        self._timeout: asyncio.Timeout | None = timeout
        self._loop = asyncio.get_running_loop()
        self._progress_s = self._loop.time()
        self._timer = self._check_later()
        self._entries = 0
        self._size_bytes = 0
        self._waiters = 0
        self._asking = asyncio.Lock()

    @property
    def is_running(self) -> bool:
        """Tasks that a load has started may outlive it."""
        return self._timeout is not None

    async def count_read(self, entries: int, size_bytes: int) -> None:
        self._progress_s = self._loop.time()
        self._entries += entries
        self._size_bytes += size_bytes
        if self._entries > LARGE_ENTRIES or self._size_bytes > LARGE_BYTES:
            async with self._waiting(), self._asking:
                await self._hold(self._admission.large_permits)

    async def wait_for_turn(self, cost: int) -> None:
        async with self._waiting():
            await self._admission.wait_for_turn(cost)

    def end(self) -> None:
        self._timeout = None
        self._timer.cancel()
        self._release()

    async def _hold(self, permit: asyncio.Semaphore) -> None:
        if self._permit is not permit:
            self._release()
            await permit.acquire()
            self._permit = permit
            if not self.is_running:
                self._release()

    def _release(self) -> None:
        if self._permit is not None:
            self._permit.release()
            self._permit = None

    @asynccontextmanager
    async def _waiting(self) -> AsyncIterator[None]:
        """Waiting for other loads does not count against the timeout."""
        self._waiters += 1
        try:
            yield
        finally:
            self._waiters -= 1
            self._progress_s = self._loop.time()

    def _check_later(self) -> asyncio.TimerHandle:
        return self._loop.call_later(min(SLOW_LOAD_S, self._admission.timeout_s) / 4, self._check)

    def _check(self) -> None:
        assert self._timeout is not None
        stalled_s = 0 if self._waiters else self._loop.time() - self._progress_s
        if stalled_s >= SLOW_LOAD_S:
            self._release()
        if stalled_s >= self._admission.timeout_s:
            self._timeout.reschedule(self._loop.time())
        else:
            self._timer = self._check_later()


def current_load() -> Load | None:
    load = _current.get()
    return load if load is not None and load.is_running else None


async def before_replay(cost: int) -> None:
    """Call this before each piece of a replay, with the piece's `replay_cost`."""
    if (load := current_load()) is not None:
        await load.wait_for_turn(cost)
