"""Records that were read once and are kept while a watch stands guard over each.

The watch is set before the read, so a change either shows in what is read or drops what was kept;
after a lost link every watch fires, so nothing stale outlives a reconnect.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from metadata.store import Cancel

Value = TypeVar("Value")
Watch = Callable[[Callable[[], None]], Cancel]


@dataclass(slots=True, eq=False)
class _Entry(Generic[Value]):
    """One value, once read, and the watch over it."""

    cancel: Cancel | None = None
    value: Value | None = None
    changes: int = 0
    """How often the watch called back."""
    reported: bool = False
    """Whether changes are reported. One during the first read only repeats that read: ZooKeeper
    calls back every new watch, and a report has the broker visit all its topics."""


class RecordCache(Generic[Value]):
    """Bounded: past `max_size` the one used longest ago is read anew when needed."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._cache: OrderedDict[str, _Entry[Value]] = OrderedDict()
        self._callbacks: dict[int, Callable[[], None]] = {}
        self._next_callback = 0
        self.on_dropped: Callable[[], None] = lambda: None
        """Called when a record loses its watch, so that its next change would go unnoticed."""

    def __len__(self) -> int:
        return len(self._cache)

    def on_change(self, callback: Callable[[], None]) -> Cancel:
        """Call back after a record that was read changed, or may have."""
        key = self._next_callback
        self._next_callback += 1
        self._callbacks[key] = callback

        def cancel() -> None:
            self._callbacks.pop(key, None)

        return cancel

    def stop(self) -> None:
        """End every watch; nothing is called back any more."""
        self._callbacks.clear()
        while self._cache:
            self._drop(next(iter(self._cache)))

    async def get(self, name: str, read: Callable[[], Awaitable[Value]], watch: Watch) -> Value:
        """What is kept under the name, else what `read` answers. Raises what that raises."""
        entry = self._cache.get(name)
        if entry is None:
            entry = self._add(name, watch)
        self._cache.move_to_end(name)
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
            if self._cache.get(name) is entry:  # else it is gone, or another stands in its place
                self._drop(name)
            raise
        if entry.changes == seen:  # otherwise it may be older than the change: not kept
            entry.value = value
        return value

    def _add(self, name: str, watch: Watch) -> _Entry[Value]:
        while len(self._cache) >= self._max_size:
            self._drop(next(iter(self._cache)))
        entry = self._cache[name] = _Entry[Value]()

        def changed() -> None:
            # The watch stays: setting it anew may call back without a change, hence for ever.
            entry.changes += 1
            entry.value = None
            if entry.reported and self._cache.get(name) is entry:
                for callback in [*self._callbacks.values()]:
                    callback()

        entry.cancel = watch(changed)
        return entry

    def _drop(self, name: str) -> None:
        cancel = self._cache.pop(name).cancel
        if cancel is not None:
            cancel()
        self.on_dropped()
