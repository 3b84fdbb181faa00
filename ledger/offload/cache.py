"""Shares the blocks and indexes of objects between readers, within one memory budget (O5)."""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, TypeVar

from magnetar.concurrency.shielded import shield
from magnetar.errors import EntryUnknown

_Value = TypeVar("_Value")


class ReadCache:
    """Holds values that are loaded or being loaded. The least recently used one is evicted first.

    A load continues if its caller is cancelled, so that a retry of a request that timed out finds
    the value. A value that exceeds the whole budget is loaded alone.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._values: OrderedDict[Hashable, tuple[Any, int]] = OrderedDict()
        self._loads: dict[Hashable, asyncio.Task[Any]] = {}
        self._waiting: deque[asyncio.Future[None]] = deque()
        """The callers that wait for room. Each has one request, so its handler bounds them."""
        self._loading_bytes = 0
        self.size_bytes = 0
        """The size of the values, including those being loaded."""

    def __contains__(self, key: Hashable) -> bool:
        return key in self._values

    async def get(
        self, key: Hashable, size_bytes: int, load: Callable[[], Awaitable[_Value]]
    ) -> _Value:
        """Return the value, and load it if necessary. A failed load is not cached."""
        is_first = not self._waiting
        try:
            while key not in self._values and key not in self._loads:
                if is_first and self._has_room(size_bytes):
                    self._start(key, size_bytes, load)
                    break
                await self._wait(at_front=is_first)
                is_first = True
        finally:
            self._wake()
        value: _Value
        if key in self._values:
            self._values.move_to_end(key)
            value = self._values[key][0]
        else:
            value = await shield(self._loads[key])
        return value

    def prefetch(self, key: Hashable, size_bytes: int, load: Callable[[], Awaitable[Any]]) -> None:
        """Start to load a value, unless that could delay a caller of `get`."""
        if key in self._values:
            self._values.move_to_end(key)
        elif not (key in self._loads or self._waiting) and (
            self._loading_bytes + size_bytes <= self._max_bytes // 2
        ):
            self._start(key, size_bytes, load)

    def close(self) -> None:
        """Cancel the loads, and drop the values."""
        for task in self._loads.values():
            task.cancel()
        while self._values:
            self._evict()

    def _has_room(self, size_bytes: int) -> bool:
        return not self._loads or self._loading_bytes + size_bytes <= self._max_bytes

    async def _wait(self, *, at_front: bool) -> None:
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        (self._waiting.appendleft if at_front else self._waiting.append)(turn)
        try:
            await turn
        finally:
            self._waiting.remove(turn)

    def _wake(self) -> None:
        if self._waiting and not self._waiting[0].done():
            self._waiting[0].set_result(None)

    def _evict(self) -> None:
        self.size_bytes -= self._values.popitem(last=False)[1][1]

    def _start(self, key: Hashable, size_bytes: int, load: Callable[[], Awaitable[Any]]) -> None:
        async def run() -> Any:
            try:
                return await load()
            except asyncio.CancelledError:
                raise EntryUnknown("the broker is stopping") from None

        def ended(task: asyncio.Task[Any]) -> None:
            del self._loads[key]
            self._loading_bytes -= size_bytes
            if task.cancelled() or task.exception() is not None:
                self.size_bytes -= size_bytes
            else:
                self._values[key] = task.result(), size_bytes
            self._wake()

        self._loading_bytes += size_bytes
        self.size_bytes += size_bytes
        while self._values and self.size_bytes > self._max_bytes:
            self._evict()
        self._loads[key] = asyncio.get_running_loop().create_task(run(), name="offloaded read")
        self._loads[key].add_done_callback(ended)
