"""Lets concurrent callers share one call, such as a request whose response they all need."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable

from magnetar.concurrency.shielded import shield


class _Call[Result]:
    def __init__(self, call: Callable[[], Awaitable[Result]]) -> None:
        self.callers = 0
        self.started = False
        self.task = asyncio.create_task(self._run(call))
        self.task.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def _run(self, call: Callable[[], Awaitable[Result]]) -> Result:
        self.started = True
        return await call()


class SharedCalls[Key: Hashable, Result]:
    """Runs at most one call per key. A call is cancelled when all its callers have left."""

    def __init__(self) -> None:
        self._calls: dict[Key, _Call[Result]] = {}

    async def join(self, key: Key, call: Callable[[], Awaitable[Result]]) -> Result:
        """Return the result of the running call for this key, or start `call` if there is none."""
        shared = self._calls.get(key)
        if shared is None or shared.task.done():
            shared = self._calls[key] = _Call(call)
        shared.callers += 1
        try:
            return await shield(shared.task)
        finally:
            shared.callers -= 1
            if not shared.callers:
                shared.task.cancel()
                if self._calls.get(key) is shared:
                    del self._calls[key]

    async def join_next(self, key: Key, call: Callable[[], Awaitable[Result]]) -> Result:
        """Like `join`, but share only a call that starts from now on, so no result is stale."""
        running = self._calls.get(key)
        if running is not None and running.started and not running.task.done():
            await asyncio.wait([running.task])
        return await self.join(key, call)
