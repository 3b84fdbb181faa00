"""A cache of metadata records. A watch on each record invalidates the cached value.

The watch is set before the record is read, so no change is missed. Every watch fires after a lost
connection, so no stale value survives a reconnect. A changed record that nobody reads again,
such as a deleted one, expires with its watch.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

from metadata.store import Cancel

EXPIRY_S: Final = 0.5
EXPIRY_PER_RECORD_S: Final = 0.005
"""An expiry makes the users of a cache check all their records, so a large cache waits longer."""
EXPIRED_AT_ONCE: Final = 1_000

Watch = Callable[[Callable[[], None]], Cancel]


@dataclass(slots=True, eq=False)
class _Entry[Value]:
    """A cached value and its watch."""

    cancel: Cancel | None = None
    value: Value | None = None
    changes: int = 0
    """The number of times that the watch has fired."""
    reported: bool = False
    """Whether changes to this record trigger the `on_change` callbacks.

    The flag is false during the first read, because ZooKeeper fires a new watch once even without a
    change. That first event only causes the record to be read again. Running the callbacks too
    would make the broker recheck all its topics needlessly.
    """


class RecordCache[Value]:
    """A cache of up to `max_size` metadata records. When full, it evicts the least recently used
    record.
    """

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._cache: OrderedDict[str, _Entry[Value]] = OrderedDict()
        self._callbacks: dict[int, Callable[[], None]] = {}
        self._next_callback = 0
        self._expiring: dict[str, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self.on_dropped: Callable[[], None] = lambda: None
        """Called when a record is evicted from the cache. Later changes to that record are no
        longer reported.
        """

    def __len__(self) -> int:
        return len(self._cache)

    def __contains__(self, name: str) -> bool:
        return name in self._cache

    def names(self) -> list[str]:
        return [*self._cache]

    def on_change(self, callback: Callable[[], None]) -> Cancel:
        """Register a callback for when a cached record changes, or may have changed."""
        key = self._next_callback
        self._next_callback += 1
        self._callbacks[key] = callback

        def cancel() -> None:
            self._callbacks.pop(key, None)

        return cancel

    def invalidate(self, name: str) -> None:
        """Make the next `get` read a record that has just changed, before its watch has fired."""
        if (entry := self._cache.get(name)) is not None:
            entry.changes += 1
            entry.value = None

    def drop(self, name: str) -> None:
        """Evict a record that nobody has used, without reporting a change."""
        if name in self._cache:
            self._drop(name)

    def expire(self, name: str) -> None:
        """Evict a record soon, unless it is read before. The eviction is reported as a change."""
        if name in self._cache:
            self._expiring[name] = None
            self._start_timer()

    def _start_timer(self) -> None:
        if self._timer is None and self._expiring:
            self._timer = asyncio.get_running_loop().call_later(
                EXPIRY_S + EXPIRY_PER_RECORD_S * len(self._cache),
                self._evict_expired,
                [*islice(self._expiring, EXPIRED_AT_ONCE)],
            )

    def _evict_expired(self, names: list[str]) -> None:
        expired = [name for name in names if name in self._expiring]
        for name in expired:
            self._drop(name)
        self._timer = None
        self._start_timer()
        if expired:
            self._report_change()  # whoever still depends on one reads it, and so watches it again

    def _report_change(self) -> None:
        for callback in [*self._callbacks.values()]:
            callback()

    def stop(self) -> None:
        """Cancel all watches and remove the `on_change` callbacks."""
        self._callbacks.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._cache:
            self._drop(next(iter(self._cache)))

    async def get(self, name: str, read: Callable[[], Awaitable[Value]], watch: Watch) -> Value:
        """Return the cached value of the named record.

        On a cache miss, the method calls `watch` to watch the record, and then `read` to load it.
        Errors from `read` propagate.
        """
        entry = self._cache.get(name)
        if entry is None:
            entry = self._add(name, watch)
        self._cache.move_to_end(name)
        self._expiring.pop(name, None)
        if entry.value is not None:
            return entry.value
        seen, silent = entry.changes, not entry.reported
        try:
            value = await read()
            entry.reported = True
            if silent and entry.changes != seen:
                seen = entry.changes
                value = await read()
        except BaseException:
            if self._cache.get(name) is entry:  # it may have been evicted or replaced
                self._drop(name)
            raise
        if entry.changes == seen:  # otherwise the value may be stale, so do not cache it
            entry.value = value
        return value

    def _add(self, name: str, watch: Watch) -> _Entry[Value]:
        while len(self._cache) >= self._max_size:
            self._drop(next(iter(self._cache)))
        entry = self._cache[name] = _Entry[Value]()

        def changed() -> None:
            # Keep the watch: a new one may fire without a change, which would loop forever.
            entry.changes += 1
            entry.value = None
            if entry.reported and self._cache.get(name) is entry:
                self.expire(name)
                self._report_change()

        entry.cancel = watch(changed)
        return entry

    def _drop(self, name: str) -> None:
        self._expiring.pop(name, None)
        cancel = self._cache.pop(name).cancel
        if cancel is not None:
            cancel()
        self.on_dropped()
