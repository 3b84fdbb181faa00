"""Checks a limit on topics without listing all topics for each new one."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from magnetar.runtime.clock import Clock

UNCOUNTED_SHARE: Final = 50
"""After a count, a broker may add the room that is left, divided by this, without counting."""
VALID_S: Final = 10.0

Count = Callable[[], Awaitable[tuple[int, int]]]
"""Returns the topics and partitions that exist, and how many the request would add."""


@dataclass(slots=True)
class _Room:
    limit: int
    until_s: float
    topics: int


class TopicCounts:
    """Admits the new topics of each tenant or namespace, one request at a time."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._rooms: dict[str, _Room] = {}

    @asynccontextmanager
    async def admitting(
        self, scope: str, limit: int, size: int, count: Count, refusal: Callable[[int], Exception]
    ) -> AsyncIterator[None]:
        """Run a block that adds at most `size`, or raise the `refusal` for the number in use."""
        async with self._locks.setdefault(scope, asyncio.Lock()):
            room, now_s = self._rooms.get(scope), self._clock.monotonic_s()
            if room and room.limit == limit and now_s < room.until_s and size <= room.topics:
                room.topics -= size
            else:
                self._rooms = {
                    key: one
                    for key, one in self._rooms.items()
                    if key != scope and now_s < one.until_s
                }
                used, more = await count()
                if more > 0 and used + more > limit:
                    raise refusal(used)
                left = (limit - used - max(more, 0)) // UNCOUNTED_SHARE
                self._rooms[scope] = _Room(limit, self._clock.monotonic_s() + VALID_S, left)
            yield
