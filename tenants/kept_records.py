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
class _Kept(Generic[Value]):
    """One value, once read, and the watch over it."""

    cancel: Cancel | None = None
    value: Value | None = None
    changes: int = 0
    """How often the watch called back."""
    reported: bool = False
    """Whether changes are reported. One during the first read only repeats that read: ZooKeeper
    calls back every new watch, and a report has the broker visit all its topics."""


class KeptRecords(Generic[Value]):
    """Bounded: past `most` the one used longest ago is read anew when needed."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._kept: OrderedDict[str, _Kept[Value]] = OrderedDict()
        self._callbacks: dict[int, Callable[[], None]] = {}
        self._next_callback = 0
        self.on_dropped: Callable[[], None] = lambda: None
        """Called when a record loses its watch, so that its next change would go unnoticed."""

    def __len__(self) -> int:
        return len(self._kept)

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
        while self._kept:
            self._drop(next(iter(self._kept)))

    async def get(self, name: str, read: Callable[[], Awaitable[Value]], watch: Watch) -> Value:
        """What is kept under the name, else what `read` answers. Raises what that raises."""
        kept = self._kept.get(name)
        if kept is None:
            kept = self._keep(name, watch)
        self._kept.move_to_end(name)
        if kept.value is not None:
            return kept.value
        seen, silent = kept.changes, not kept.reported
        try:
            value = await read()
            kept.reported = True
            if silent and kept.changes != seen:
                seen = kept.changes
                value = await read()
        except BaseException:
            if self._kept.get(name) is kept:  # else it is gone, or another stands in its place
                self._drop(name)
            raise
        if kept.changes == seen:  # otherwise it may be older than the change: not kept
            kept.value = value
        return value

    def _keep(self, name: str, watch: Watch) -> _Kept[Value]:
        while len(self._kept) >= self._most:
            self._drop(next(iter(self._kept)))
        kept = self._kept[name] = _Kept[Value]()

        def changed() -> None:
            # The watch stays: setting it anew may call back without a change, hence for ever.
            kept.changes += 1
            kept.value = None
            if kept.reported and self._kept.get(name) is kept:
                for callback in [*self._callbacks.values()]:
                    callback()

        kept.cancel = watch(changed)
        return kept

    def _drop(self, name: str) -> None:
        cancel = self._kept.pop(name).cancel
        if cancel is not None:
            cancel()
        self.on_dropped()
