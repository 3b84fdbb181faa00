"""One adapter for each system's usual Python client.

Each module has a coroutine function `open_producers`, which returns `Producers`, and a `Consume`
function named `consume`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

WAIT_S: Final = 0.1
RECEIVED_TOGETHER: Final = 500
"""The max number of messages that a consumer takes, and then acknowledges cumulatively."""
SUBSCRIPTION: Final = "bench"

Confirmed = Callable[[int, object], None]
"""Receives the slot of a sent message, and its error or None."""
Consumed = Callable[[int, int], None]
"""Receives a number of messages and their total size."""
Consume = Callable[[str, str, Callable[[], None], Consumed], Awaitable[None]]
"""Consumes forever, given an address, a topic and a function to call once it has subscribed."""


class Producers(Protocol):
    def send(self, slot: int, payload: bytes, key: str | None) -> None:
        """Send a message without waiting, with the producer `slot` modulo their number."""

    async def wait(self) -> None:
        """Return once a message was confirmed since the last call, or after `WAIT_S`."""

    async def sleep(self, seconds: float) -> None: ...


class InEventLoop:
    """`wait` and `sleep` for a client whose confirmations arrive in the event loop."""

    def __init__(self) -> None:
        self._confirmed = asyncio.Event()
        self._tick()

    def _tick(self) -> None:
        self._confirmed.set()
        asyncio.get_running_loop().call_later(WAIT_S, self._tick)

    async def wait(self) -> None:
        await self._confirmed.wait()
        self._confirmed.clear()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(max(seconds, 0.001))  # uvloop would spin for a shorter time
