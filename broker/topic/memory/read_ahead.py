"""Limits the entries that all subscriptions of a broker have read but not delivered."""

import asyncio
from collections import OrderedDict
from typing import Final, NamedTuple, Protocol

from broker.topic.memory.share import MemoryShare
from magnetar.concurrency.soft_limit import SoftLimit

MIN_READ_BYTES: Final = 16 << 10
CONCURRENT_READS: Final = 32
SLOW_READ_S: Final = 0.25
"""A read that takes longer no longer counts, so that one topic's outage delays others little."""
EVICTION_INTERVAL_S: Final = 0.05
"""A buffer is kept for at least this long after it was filled, so that its reader gets a turn."""


class EntryBuffer(Protocol):
    def evict(self) -> None:
        """Drop the entries. They are read again when a consumer can take them."""


class _Held(NamedTuple):
    size_bytes: int
    evictions: int
    """The number of eviction runs before the buffer was last filled."""


class ReadAhead:
    """Shortens reads as more buffers fill. Above its limit, it evicts the oldest buffers of the
    tenant that holds the most.
    """

    def __init__(self, share: MemoryShare, max_read_bytes: int) -> None:
        self._share = share
        self._max_read_bytes = max_read_bytes
        self._buffers: dict[str, OrderedDict[EntryBuffer, _Held]] = {}
        self._evictions = 0
        self._is_eviction_scheduled = False
        self.reads = SoftLimit(CONCURRENT_READS, SLOW_READ_S)
        """Keeps the reads of thousands of subscriptions from timing out together at the bookies."""

    def buffer_bytes(self, tenant: str) -> int:
        """Return half of what each of a tenant's buffers could hold if all were equal."""
        buffers = len(self._buffers.get(tenant, ())) + 1
        return self._share.limit_bytes // (2 * buffers * max(len(self._buffers), 1))

    def read_bytes(self, tenant: str) -> int:
        """Return the size of a tenant's next read."""
        return min(max(self.buffer_bytes(tenant), MIN_READ_BYTES), self._max_read_bytes)

    def hold(self, tenant: str, buffer: EntryBuffer, size_bytes: int) -> None:
        """Record a buffer's size, and make it the last to be evicted. 0 forgets the buffer."""
        buffers = self._buffers.get(tenant)
        if buffers and buffers.get(buffer) == (size_bytes, self._evictions):
            buffers.move_to_end(buffer)
            return
        self._forget(tenant, buffer)
        if size_bytes:
            buffers = self._buffers.setdefault(tenant, OrderedDict())
            buffers[buffer] = _Held(size_bytes, self._evictions)
            self._share.take(tenant, (), size_bytes)
            self._schedule_eviction()

    def _forget(self, tenant: str, buffer: EntryBuffer) -> None:
        buffers = self._buffers.get(tenant)
        if buffers is not None and (held := buffers.pop(buffer, None)) is not None:
            self._share.release(tenant, (), held.size_bytes)
            if not buffers:
                del self._buffers[tenant]

    @property
    def _is_over_limit(self) -> bool:
        share = self._share
        return share.taken_bytes > share.min_bytes and share.taken_bytes > share.limit_bytes

    def _schedule_eviction(self) -> None:
        if not self._is_eviction_scheduled and self._is_over_limit:
            self._is_eviction_scheduled = True
            self._evictions += 1
            asyncio.get_running_loop().call_later(EVICTION_INTERVAL_S, self._evict)

    def _evict(self) -> None:
        while self._is_over_limit:
            tenant = max(self._buffers, key=self._share.of_tenant)
            buffer, held = next(iter(self._buffers[tenant].items()))
            if held.evictions == self._evictions:
                break
            self._forget(tenant, buffer)
            buffer.evict()
        self._is_eviction_scheduled = False
        self._schedule_eviction()
