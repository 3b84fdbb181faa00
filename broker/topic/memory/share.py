"""One use's part of a broker's memory budget, and the accounts that draw on it."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, override

from broker.topic.rates.byte_budget import TOPIC_SHARE, ByteBudget

RETRY_S: Final = 0.25
"""How often waiters check whether another use has freed memory."""
TURN_BYTES: Final = 1 << 20
"""What a woken task counts as until it runs, so that one release does not wake all tasks."""
SMALL_SHARE: Final = 8_192


class MemoryShare(ByteBudget):
    """A `ByteBudget` whose limit falls from `max_bytes` to `min_bytes` as other uses take memory.

    `free_bytes` returns the part of the broker's budget that is neither taken nor guaranteed.
    """

    def __init__(self, *, min_bytes: int, max_bytes: int, free_bytes: Callable[[], int]) -> None:
        super().__init__(max_bytes)
        self.min_bytes = min(min_bytes, max_bytes)
        self.small_bytes = max_bytes // SMALL_SHARE
        """What a topic may hold without waiting, so that a quiet one does not wait for a flood."""
        self._free_bytes = free_bytes
        self._is_retry_scheduled = False

    @property
    @override
    def limit_bytes(self) -> int:
        available_bytes = max(self.taken_bytes, self.min_bytes) + self._free_bytes()
        return min(max(available_bytes, self.min_bytes), self.max_bytes)

    @override
    def is_low(self, size_bytes: int = 0) -> bool:
        needed_bytes = (self.taken_bytes + size_bytes) * TOPIC_SHARE
        return needed_bytes <= self.min_bytes or needed_bytes <= self.limit_bytes

    def is_small(self, tenant: str, topic: str, size_bytes: int) -> bool:
        """Return whether a topic would hold at most `small_bytes` with so many more bytes."""
        return self.of_topic(tenant, topic) + size_bytes <= self.small_bytes

    async def wait_for_turn(self, tenant: str, topic: str) -> None:
        """Wait behind earlier callers until there is room. The caller may then take one request."""
        async with self.claim(tenant, topic, TURN_BYTES):
            pass

    @override
    def _grant(self, tenant: str, changed_topics: Iterable[str]) -> None:
        super()._grant(tenant, changed_topics)
        if self._to_retry and not self._is_retry_scheduled:
            self._is_retry_scheduled = True
            asyncio.get_running_loop().call_later(RETRY_S, self._retry)

    def _retry(self) -> None:
        self._is_retry_scheduled = False
        self._grant("", ())


class Account:
    """The bytes that one topic or connection holds in a share. Its owner must bring them to 0.

    With a `topic`, that topic can use only a part of its tenant's room.
    """

    __slots__ = ("_topics", "share", "size_bytes", "tenant")

    def __init__(self, share: MemoryShare, tenant: str, topic: str = "") -> None:
        self.share = share
        self.tenant = tenant
        self._topics = (topic,) if topic else ()
        self.size_bytes = 0

    @property
    def has_room(self) -> bool:
        return self.share.has_room(self.tenant, self._topics)

    @property
    def is_full(self) -> bool:
        """Whether there is no room, and the account holds bytes whose release will follow."""
        return self.size_bytes > 0 and not self.has_room

    def set(self, size_bytes: int) -> None:
        """Record how much the owner holds now, even if there is no room."""
        change_bytes = size_bytes - self.size_bytes
        self.size_bytes = size_bytes
        if change_bytes > 0:
            self.share.take(self.tenant, self._topics, change_bytes)
        elif change_bytes < 0:
            self.share.release(self.tenant, self._topics, -change_bytes)
