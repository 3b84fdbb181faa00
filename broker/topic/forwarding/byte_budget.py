"""Limits the total number of bytes that several tasks hold at the same time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class ByteBudget:
    """A semaphore that counts bytes and serves its waiters in FIFO order.

    A request for more than the whole budget is granted when no other task holds any bytes.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.taken_bytes = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @property
    def waiting(self) -> int:
        """Number of tasks that are waiting for bytes."""
        return len(self._waiting)

    @asynccontextmanager
    async def claim(self, size_bytes: int) -> AsyncIterator[None]:
        """Wait until `size_bytes` are free, and hold them for the duration of the block."""
        if self._waiting or not self._fits(size_bytes):
            granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append((size_bytes, granted))
            try:
                await granted
            except asyncio.CancelledError:
                if granted.done() and not granted.cancelled():
                    self._release(size_bytes)
                elif (size_bytes, granted) in self._waiting:  # `_grant` drops cancelled claims
                    self._waiting.remove((size_bytes, granted))
                    self._grant()
                raise
        else:
            self.taken_bytes += size_bytes
        try:
            yield
        finally:
            self._release(size_bytes)

    def _fits(self, size_bytes: int) -> bool:
        return not self.taken_bytes or self.taken_bytes + size_bytes <= self._limit_bytes

    def _release(self, size_bytes: int) -> None:
        self.taken_bytes -= size_bytes
        self._grant()

    def _grant(self) -> None:
        while self._waiting and self._fits(self._waiting[0][0]):
            size_bytes, granted = self._waiting.popleft()
            if not granted.done():
                self.taken_bytes += size_bytes
                granted.set_result(None)
