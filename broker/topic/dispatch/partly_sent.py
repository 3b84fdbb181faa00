"""Lets the memory budget evict the entries of which a subscription has sent only a part."""

import asyncio
from collections.abc import Callable

from broker.api.requests import EntryKey
from broker.topic.dispatch.sender import Sender
from broker.topic.log.compacted_log import CompactedLog
from broker.topic.log.priority_reader import PrioritizedEntry, priorities_of
from broker.topic.log.stored_entry import StoredEntry
from ledger.position import Position
from magnetar.errors import MagnetarError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock


class EvictedEntry(StoredEntry):
    """Keeps the place of a queued entry, without its body."""

    __slots__ = ("is_prioritized", "priority")

    def __init__(self, entry: StoredEntry) -> None:
        super().__init__(
            entry.ledger_id,
            entry.entry_id,
            entry.first_ordinal,
            entry.count,
            entry.append_time_ms,
            body=b"",
        )
        self.priority = entry.priority
        self.is_prioritized = isinstance(entry, PrioritizedEntry)


class PartlySentEntries:
    """Counts the queued entries, and reads them again after an eviction.

    No pass of dispatch may run while `is_evicted`. `wake` is called when the entries are back.
    """

    def __init__(self, sender: Sender, clock: Clock, wake: Callable[[], None]) -> None:
        self._sender = sender
        self._outstanding = sender.outstanding
        self._opened = sender.opened
        self._host = sender.host
        self._clock = clock
        self._wake = wake
        self._read_ahead = sender.cache.log.memory.read_ahead
        self._tenant = sender.cache.log.tenant
        self._size_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self.is_evicted = False
        self.problem: str | None = None
        """The error that currently makes reads of the log fail, or None."""

    @property
    def is_reading(self) -> bool:
        return self._task is not None

    def pass_ended(self) -> None:
        """Count what stays queued for the next pass."""
        queued = self._outstanding
        if self._size_bytes or queued.unsent or queued.redeliveries or queued.unrouted:
            # Pieces of one entry are adjacent, and a queue rarely has more than two entries.
            ends = {queue[at].entry for queue in queued.queues if queue for at in (0, -1)}
            size_bytes = sum([len(entry.body) for entry in ends]) + self._opened.keep(ends)
            if size_bytes != self._size_bytes or self._sender.has_sent:
                self._count(size_bytes)
        else:
            self._opened.forget()

    def evict(self) -> None:
        sender = self._sender
        may_be_overtaken = self._outstanding.mode.prioritized and sender.reader.source.is_reading
        if sender.cache.is_reading or may_be_overtaken:  # the next pass needs both entries
            self._count(self._size_bytes)
            return
        self._size_bytes = 0
        self._opened.forget()
        self.is_evicted = True
        self._outstanding.replace_entries(EvictedEntry)

    def read_again(self) -> None:
        """Start to read the evicted entries, if a consumer can take messages."""
        sender = self._sender
        if self._task is None and sender.picker.first(sender.capacity.has_any) is not None:
            self._task = asyncio.get_running_loop().create_task(self._read_all())

    def stop_reading(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def clear(self) -> None:
        """Note that the queues have been emptied."""
        self.stop_reading()
        self._opened.forget()
        self._count(0)
        self.is_evicted = False
        self.problem = None

    def _count(self, size_bytes: int) -> None:
        self._size_bytes = size_bytes
        self._read_ahead.hold(self._tenant, self, size_bytes)

    async def _read_all(self) -> None:
        evicted = {one.entry.key: one.entry for queue in self._outstanding.queues for one in queue}
        async with self._read_ahead.reads.permit():
            found = {key: await self._read(key, entry) for key, entry in evicted.items()}
        self._task = self.problem = None
        self.is_evicted = False
        self._outstanding.replace_entries(lambda entry: _restored(entry, found[entry.key]))
        self.pass_ended()
        self._wake()
        for key, entry in evicted.items():
            if found[key] is None and isinstance(self._sender.cache.log, CompactedLog):
                self._host.acknowledge_removed(entry.first_ordinal, entry.end_ordinal)

    async def _read(self, key: EntryKey, evicted: StoredEntry) -> StoredEntry | None:
        """Return None if the entry is acknowledged, or was trimmed or compacted away."""
        log = self._sender.cache.log
        after = Position(LedgerId(evicted.ledger_id), EntryId(evicted.entry_id - 1))
        while self._host.cursor.floor < evicted.end_ordinal:
            if (cached := log.cached(*key)) is not None:
                return cached
            try:
                found = await log.read(after, max_entries=1, max_bytes=1)
            except MagnetarError as error:
                # The entry is unavailable, not lost: retry, and never skip it.
                self.problem = f"cannot read after {after}: {error}"
                await self._clock.sleep(self._sender.limits.read_retry_s)
            else:
                return found[0] if found and found[0].position == evicted.position else None
        return None


def _restored(evicted: StoredEntry, entry: StoredEntry | None) -> StoredEntry | None:
    assert isinstance(evicted, EvictedEntry), "no pass runs between an eviction and its read"
    if entry is not None and evicted.is_prioritized and priorities_of(entry):
        return PrioritizedEntry(entry, evicted.priority)
    return entry
