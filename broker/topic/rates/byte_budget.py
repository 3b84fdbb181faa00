"""Divides a broker's memory for pending messages between tenants, and between their topics."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple, TypeVar

TOPIC_SHARE: Final = 8
"""One topic may use the limit divided by this."""

_Key = TypeVar("_Key")


class _Claim(NamedTuple):
    tenant: str
    topic: str
    size_bytes: int


class ByteBudget:
    """Counts pending bytes, and keeps a blocked tenant or topic from using those of the others.

    A tenant may hold as much as is still free, so at most half of the limit. A topic may hold a
    part of what its tenant can still take, at most an eighth of the limit. A tenant that holds
    nothing is always admitted, so the total exceeds the limit by at most one request per tenant.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.taken_bytes = 0
        self._by_tenant: dict[str, int] = {}
        self._by_topic: dict[tuple[str, str], int] = {}
        self._waiting: dict[asyncio.Future[None], _Claim] = {}

    @property
    def waiting(self) -> int:
        """Number of tasks that are waiting in `claim`."""
        return len(self._waiting)

    def of_topic(self, tenant: str, topic: str) -> int:
        """Return the bytes that a topic holds."""
        return self._by_topic.get((tenant, topic), 0)

    def has_room(self, tenant: str, topics: Iterable[str] = (), size_bytes: int = 0) -> bool:
        """Return whether a tenant, and each of these topics of it, may take `size_bytes` more.

        Callers that wait should pass no size, or small requests could starve a large one.
        """
        if not (of_tenant := self._by_tenant.get(tenant)):
            return True
        room_bytes = self._limit_bytes - self.taken_bytes - of_tenant - 2 * size_bytes
        for topic in topics:
            held = self._by_topic.get((tenant, topic))
            # The topic's bytes are already in `room_bytes` twice: in the total, and the tenant's.
            if held and (TOPIC_SHARE - 2) * (held + size_bytes) > room_bytes:
                return False
        return room_bytes >= 0

    def take(self, tenant: str, topics: Iterable[str], size_bytes: int) -> None:
        """Count bytes once for the tenant and for each topic, even if there is no room."""
        self.taken_bytes += size_bytes
        _add(self._by_tenant, tenant, size_bytes)
        for topic in topics:
            _add(self._by_topic, (tenant, topic), size_bytes)

    def release_topic(self, tenant: str, topic: str, size_bytes: int) -> None:
        """Stop counting bytes for one of several topics. The tenant still holds them."""
        _add(self._by_topic, (tenant, topic), -size_bytes)
        self._grant()

    def release(self, tenant: str, topics: Iterable[str], size_bytes: int) -> None:
        """Undo `take`, for the topics that were not released yet."""
        self.take(tenant, topics, -size_bytes)
        self._grant()

    @asynccontextmanager
    async def claim(self, tenant: str, topic: str, size_bytes: int) -> AsyncIterator[None]:
        """Wait for room, in FIFO order per topic, and hold the bytes during the block."""
        if self.has_room(tenant, [topic]):
            self.take(tenant, [topic], size_bytes)
        else:
            granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting[granted] = _Claim(tenant, topic, size_bytes)
            try:
                await granted
            except asyncio.CancelledError:
                if self._waiting.pop(granted, None) is None:
                    self.release(tenant, [topic], size_bytes)
                raise
        try:
            yield
        finally:
            self.release(tenant, [topic], size_bytes)

    def _grant(self) -> None:
        for granted, (tenant, topic, size_bytes) in [*self._waiting.items()]:
            if not granted.done() and self.has_room(tenant, [topic]):
                del self._waiting[granted]
                self.take(tenant, [topic], size_bytes)
                granted.set_result(None)


def _add(counts: dict[_Key, int], key: _Key, size_bytes: int) -> None:
    if total := counts.pop(key, 0) + size_bytes:
        counts[key] = total
