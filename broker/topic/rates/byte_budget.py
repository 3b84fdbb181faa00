"""Divides a broker's memory for pending messages between tenants, and between their topics."""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

TOPIC_SHARE: Final = 8
"""One topic may use the limit divided by this. So much is also kept free for other tenants."""


class ByteBudget:
    """Counts pending bytes, and keeps a blocked tenant or topic from using those of the others.

    A tenant may hold as much as is still free. It may hold more, up to seven eighths of the limit,
    while that leaves the others room to double what they hold. A topic may hold a part of what its
    tenant can still take, at most an eighth of the limit. A tenant that holds nothing is always
    admitted, so the total exceeds the limit by at most one request per tenant.

    With sizes of 1, it divides a number of requests or producers in the same way.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.max_bytes = limit_bytes
        self.taken_bytes = 0
        self._by_tenant: dict[str, int] = {}
        self._by_topic: dict[tuple[str, str], int] = {}
        self._waiting: dict[tuple[str, str], OrderedDict[asyncio.Future[None], int]] = {}
        self._to_retry: dict[str, OrderedDict[str, None]] = {}
        """Each tenant's topics with claims that may fit. Others wait for their own next release."""

    @property
    def limit_bytes(self) -> int:
        """The limit that applies now."""
        return self.max_bytes

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiting)

    @property
    def waiting(self) -> int:
        """Number of tasks that are waiting in `claim`."""
        return sum(map(len, self._waiting.values()))

    def of_tenant(self, tenant: str) -> int:
        """Return the bytes that a tenant holds."""
        return self._by_tenant.get(tenant, 0)

    def of_topic(self, tenant: str, topic: str) -> int:
        """Return the bytes that a topic holds."""
        return self._by_topic.get((tenant, topic), 0)

    def is_low(self, size_bytes: int = 0) -> bool:
        """Return whether so little is taken that every tenant and topic has room."""
        return (self.taken_bytes + size_bytes) * TOPIC_SHARE <= self.limit_bytes

    def has_room(self, tenant: str, topics: Iterable[str] = (), size_bytes: int = 0) -> bool:
        """Return whether a tenant, and each of these topics of it, may take `size_bytes` more.

        Callers that wait should pass no size, or small requests could starve a large one.
        """
        if tenant not in self._by_tenant or self.is_low(size_bytes):
            return True
        room_bytes = self.room_for(tenant, size_bytes)
        for topic in topics:
            held = self._by_topic.get((tenant, topic))
            # `room_bytes` already lacks the topic's bytes, and the part that is kept free.
            if held and (TOPIC_SHARE - 2) * (held + size_bytes) > room_bytes:
                return False
        return room_bytes >= 0

    def room_for(self, tenant: str, size_bytes: int = 0) -> int:
        """Return by how much a tenant would be within its share with `size_bytes` more."""
        held = self._by_tenant.get(tenant, 0) + size_bytes
        others = self.taken_bytes + size_bytes - held
        limit_bytes = self.limit_bytes
        free = limit_bytes - held - others
        return free - min(held, others + limit_bytes // TOPIC_SHARE)

    def take(self, tenant: str, topics: Iterable[str], size_bytes: int) -> None:
        """Count bytes once for the tenant and for each topic, even if there is no room."""
        self.taken_bytes += size_bytes
        _add(self._by_tenant, tenant, size_bytes)
        for topic in topics:
            _add(self._by_topic, (tenant, topic), size_bytes)

    def release_topic(self, tenant: str, topic: str, size_bytes: int) -> None:
        """Stop counting bytes for one of several topics. The tenant still holds them."""
        _add(self._by_topic, (tenant, topic), -size_bytes)
        self._grant(tenant, [topic])

    def release(self, tenant: str, topics: Collection[str], size_bytes: int) -> None:
        """Undo `take`, for the topics that were not released yet."""
        self.take(tenant, topics, -size_bytes)
        if self._waiting:
            self._grant(tenant, topics)

    @contextmanager
    def holding(self, tenant: str, size_bytes: int) -> Iterator[None]:
        """Count bytes for a tenant during the block, even if there is no room."""
        self.take(tenant, (), size_bytes)
        try:
            yield
        finally:
            self.release(tenant, (), size_bytes)

    @asynccontextmanager
    async def claim(self, tenant: str, topic: str, size_bytes: int) -> AsyncIterator[None]:
        """Wait for room, in FIFO order per topic, and hold the bytes during the block."""
        if (key := (tenant, topic)) not in self._waiting and self.has_room(tenant, [topic]):
            self.take(tenant, [topic], size_bytes)
        else:
            granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            queue = self._waiting.setdefault(key, OrderedDict())
            queue[granted] = size_bytes
            self._grant(tenant, [topic])
            try:
                await granted
            except asyncio.CancelledError:
                if not granted.cancelled():
                    self.release(tenant, [topic], size_bytes)
                elif queue.pop(granted, None) is not None and not queue:
                    del self._waiting[key]
                raise
        try:
            yield
        finally:
            self.release(tenant, [topic], size_bytes)

    def _grant(self, tenant: str, changed_topics: Iterable[str]) -> None:
        """Grant the claims that fit. The cost does not depend on how many go on waiting."""
        if not self._waiting:
            self._to_retry.clear()
            return
        for topic in changed_topics:
            if (tenant, topic) in self._waiting:
                self._to_retry.setdefault(tenant, OrderedDict())[topic] = None
        for waiter, topics in [*self._to_retry.items()]:
            while topics and self.has_room(waiter):
                if self._grant_first(waiter, topic := topics.popitem(last=False)[0]):
                    topics[topic] = None
            if not topics:
                del self._to_retry[waiter]

    def _grant_first(self, tenant: str, topic: str) -> bool:
        queue = self._waiting.get((tenant, topic))
        if queue is None or not self.has_room(tenant, [topic]):
            return False
        granted, size_bytes = queue.popitem(last=False)
        if not queue:
            del self._waiting[tenant, topic]
        if not granted.cancelled():
            self.take(tenant, [topic], size_bytes)
            granted.set_result(None)
        return True


def _add[Key](counts: dict[Key, int], key: Key, size_bytes: int) -> None:
    if total := counts.pop(key, 0) + size_bytes:
        counts[key] = total
