"""Hands out suspects: messages that a crashed worker had, one of which may have crashed it.

The broker is told before the application gets a suspect. So if this process crashes too, the
message counts as delivered, and prefetched ones do not. A message on its last chance, which the
next crash would send to the dead-letter topic, is handed out alone: everything else is settled
before, and nothing follows until it is settled. So only a message that crashes its worker is given
up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final, Protocol

from magnetar.concurrency.waiters import Waiters
from magnetar.errors import OperationTimeout
from magnetar.message import Message
from magnetar.runtime.clock import Clock

ISOLATION_TIMEOUT_S: Final = 30.0
"""How long a message on its last chance waits for others to be settled, and others for it. After
that the application seems to collect messages before it settles any, and gets them together."""


class Source(Protocol):
    """Where messages come from: one topic, or several."""

    async def wait_for_message(self) -> None:
        """Wait for a message; raises the pending error, if any."""

    @property
    def on_last_chance(self) -> bool:
        """Whether the next message is on its last chance."""

    @property
    def has_suspects(self) -> bool:
        """Whether any suspects are queued."""

    @property
    def has_unacknowledged(self) -> bool:
        """Whether the application has messages that are not durably settled."""

    def pop_many(self, max_messages: int, max_bytes: int | None) -> list[Message]: ...

    async def begin(self, messages: Iterable[Message]) -> None:
        """Tell the broker that the application is about to receive these messages."""

    def give_back(self, messages: Iterable[Message]) -> None: ...


class PoisonGuard:
    """Belongs to one consumer, of one topic or several."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = asyncio.Lock()
        self._isolating = self._isolation_disabled = False
        self._waits_since_s: float | None = None
        """When it began to wait for other messages; this can span several calls that timed out."""
        self.needed = False
        """Whether there are suspects, or the application has one on its last chance."""
        self.for_handlers = False
        """Whether received messages wait for a handler. Suspects are then handed out one by one,
        and timeouts and interceptors wait for `Consumer._start_handling`."""
        self.settled = Waiters()
        """Woken when a message is settled."""

    def on_suspects(self) -> None:
        """Record that suspects have arrived."""
        self.needed = True

    async def receive(
        self,
        source: Source,
        max_messages: int,
        timeout_millis: int | None,
        max_bytes: int | None = None,
    ) -> list[Message]:
        """Wait for at least one message. Raises OperationTimeout or the source's pending error. No
        message is lost if this is cancelled."""
        try:
            async with (
                asyncio.timeout(None if timeout_millis is None else timeout_millis / 1000) as limit,
                self._lock,
            ):
                messages = await self._next(source, max_messages, max_bytes)
                limit.reschedule(None)  # or who never waits would never get a suspect
                return await self._report_suspects(source, messages)
        except TimeoutError as error:
            raise OperationTimeout(f"no message within {timeout_millis} ms") from error

    async def _next(
        self, source: Source, max_messages: int, max_bytes: int | None
    ) -> list[Message]:
        while True:
            await source.wait_for_message()
            if self._isolating or source.on_last_chance:
                await self._wait_until_settled(source)
            messages = source.pop_many(1 if self.for_handlers else max_messages, max_bytes)
            if messages:
                break
        self._isolating = messages[-1].entry.last_chance
        self.needed = self._isolating or source.has_suspects
        return messages

    async def _report_suspects(self, source: Source, messages: list[Message]) -> list[Message]:
        suspects = [one for one in messages if one.entry.suspects >> one.index & 1]
        if suspects:
            try:
                await source.begin(suspects)
            except BaseException:
                source.give_back(messages)
                raise
        return messages

    async def _wait_until_settled(self, source: Source) -> None:
        while source.has_unacknowledged and not self._isolation_disabled:
            now_s = self._clock.monotonic_s()
            if self._waits_since_s is None:
                self._waits_since_s = now_s
            left_s = self._waits_since_s + ISOLATION_TIMEOUT_S - now_s
            if left_s <= 0:
                self._isolation_disabled = True
                break
            try:
                async with asyncio.timeout(left_s):
                    await self.settled.wait()
            except TimeoutError:
                continue
        self._waits_since_s = None
