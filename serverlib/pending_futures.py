"""Lets many requests wait for the work that began before them."""

import asyncio
from collections import OrderedDict
from typing import Any


class PendingFutures:
    """A set of futures, which leave it when they are done.

    A wait has a constant cost, whereas `asyncio.wait` adds a callback to every future.
    """

    __slots__ = ("_added", "_numbers", "_waits")

    def __init__(self) -> None:
        self._added = 0
        self._numbers: OrderedDict[asyncio.Future[Any], int] = OrderedDict()
        self._waits: OrderedDict[asyncio.Future[None], int] = OrderedDict()
        """For each wait, how many futures were added before it."""

    def __len__(self) -> int:
        return len(self._numbers)

    def add(self, future: asyncio.Future[Any]) -> None:
        """Add a future that is not in the set."""
        self._numbers[future] = self._added
        self._added += 1
        future.add_done_callback(self._remove)

    def cancel(self) -> None:
        """Cancel all futures."""
        for future in self._numbers:
            future.cancel()

    async def wait(self) -> None:
        """Wait until the futures added so far are done, with any outcome."""
        if not self._numbers:
            return
        wait: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waits[wait] = self._added
        try:
            await wait
        finally:
            self._waits.pop(wait, None)

    def _remove(self, future: asyncio.Future[Any]) -> None:
        del self._numbers[future]
        oldest = next(iter(self._numbers.values()), self._added)
        while self._waits and next(iter(self._waits.values())) <= oldest:
            wait, _ = self._waits.popitem(last=False)
            if not wait.cancelled():
                wait.set_result(None)
