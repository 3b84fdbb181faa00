"""Isolates suspects, which are messages that a worker held when it crashed.

The consumer notifies the broker before the application receives a suspect. If this process crashes
too, that message then counts as delivered, but prefetched messages do not.

A suspect is on its last chance if one more crash would send it to the dead-letter topic. It is
handed out alone: all earlier messages are settled first, and no message follows until it is
settled. So only a message that really crashes its worker is dead-lettered.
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
"""The longest wait for messages to be settled before or after a last-chance message. After that,
isolation is turned off, since the application seems to collect messages before it settles any."""


class Source(Protocol):
    """The source of a consumer's messages, from one topic or several."""

    async def wait_for_message(self) -> None:
        """Wait until a message is queued, or raise the pending error."""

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
        """Notify the broker that the application is about to receive these messages."""

    def give_back(self, messages: Iterable[Message]) -> None: ...


class PoisonGuard:
    """Controls how one consumer hands out suspects, over all its topics."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = asyncio.Lock()
        self._isolating = self._isolation_disabled = False
        self._waits_since_s: float | None = None
        """The start of the wait for messages to be settled, which can span several timed-out
        calls."""
        self.needed = False
        """Whether suspects are queued, or the application holds a message on its last chance."""
        self.for_handlers = False
        """Whether the consumer feeds a handler. Suspects are then handed out one by one, and
        timeouts and interceptors are deferred to `Consumer._start_handling`."""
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
                limit.reschedule(None)  # or a timeout of 0 could never receive a suspect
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
