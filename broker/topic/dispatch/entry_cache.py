"""Caches log entries that wait for delivery or redelivery, and reads them again after eviction."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Container

from broker.api.requests import EntryKey
from broker.settings import BrokerLimits
from broker.topic.log.compacted_log import ReadableLog
from broker.topic.log.run import ENTRY_OVERHEAD_BYTES
from broker.topic.log.stored_entry import StoredEntry
from ledger.position import Position
from magnetar.errors import MagnetarError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock

READ_ENTRIES = 100
"""Maximum number of consecutive waiting entries to read at once."""


class EntryCache:
    """A cache of the log entries that wait for delivery.

    It keeps at most `read_ahead_bytes`, but always at least one entry. It calls `wake` after each
    read, and `on_trimmed` for an entry that is no longer in the log.
    """

    def __init__(
        self,
        log: ReadableLog,
        limits: BrokerLimits,
        clock: Clock,
        waiting: Container[EntryKey],
        wake: Callable[[], None],
        on_trimmed: Callable[[EntryKey], None],
    ) -> None:
        self.log = log
        self._read_ahead = log.memory.read_ahead
        self._limits = limits
        self._clock = clock
        self._waiting = waiting
        self._wake = wake
        self._on_trimmed = on_trimmed
        self._entries: OrderedDict[EntryKey, StoredEntry] = OrderedDict()
        self._size_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self.was_evicted = False
        """Whether the memory budget has emptied the cache since its last read."""
        self.problem: str | None = None
        """The error that currently makes reads of the log fail, or None."""

    def get(self, key: EntryKey) -> StoredEntry | None:
        """Return the cached entry, or None on a miss.

        A miss starts a read in the background, unless one is already running.
        """
        entry = self._entries.get(key) or self.log.cached(*key)
        if entry is None and self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._read(key))
        return entry

    def put(self, entry: StoredEntry) -> None:
        """Cache an entry, and evict the oldest ones if the cache is full."""
        key = (entry.ledger_id, entry.entry_id)
        if key in self._entries:
            return
        self._entries[key] = entry
        self._size_bytes += len(entry.body)
        while self._size_bytes > self._limits.read_ahead_bytes and len(self._entries) > 1:
            _, oldest = self._entries.popitem(last=False)
            self._size_bytes -= len(oldest.body)
        self._count()

    def drop(self, key: EntryKey) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._size_bytes -= len(entry.body)
            self._count()

    def _count(self) -> None:
        size_bytes = self._size_bytes + len(self._entries) * ENTRY_OVERHEAD_BYTES
        self._read_ahead.hold(self.log.tenant, self, size_bytes)

    @property
    def is_reading(self) -> bool:
        return self._task is not None

    def close(self) -> None:
        """Stop reading, and empty the cache."""
        if self._task is not None:
            self._task.cancel()
            self._task = None
        self.evict()
        self.was_evicted = False
        self.problem = None

    def evict(self) -> None:
        """Empty the cache."""
        self.was_evicted = bool(self._entries)
        self._entries.clear()
        self._size_bytes = 0
        self._count()

    async def _read(self, key: EntryKey) -> None:
        ledger_id, entry_id = key
        count = 1
        while (ledger_id, entry_id + count) in self._waiting and count < READ_ENTRIES:
            count += 1
        after = Position(LedgerId(ledger_id), EntryId(entry_id - 1))
        found: list[StoredEntry] = []
        while key in self._waiting:
            try:
                max_bytes = self._read_ahead.read_bytes(self.log.tenant)
                found = await self.log.read(after, count, max_bytes)
                if found:
                    break
            except MagnetarError as error:
                # The entries are unavailable, not lost: retry, and never skip them.
                self.problem = f"cannot read after {after}: {error}"
            await self._clock.sleep(self._limits.read_retry_s)
        self._task = None
        self.problem = None
        self.was_evicted = False
        for entry in reversed(found):  # so that the requested entry is evicted last
            if (entry.ledger_id, entry.entry_id) in self._waiting:
                self.put(entry)
        if found and (found[0].ledger_id, found[0].entry_id) != key and key in self._waiting:
            # Removed by compaction, or trimmed because it is acknowledged or not durable.
            self._on_trimmed(key)
        self._wake()
