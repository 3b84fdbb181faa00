"""Shares the blocks and indexes of objects between readers, within one memory budget (O5)."""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from magnetar.concurrency.shielded import shield
from magnetar.errors import EntryUnknown

UNREAD_S: Final = 5.0
"""How long a value that was read ahead is kept for its reader before it can be evicted."""


@dataclass(frozen=True, slots=True)
class Wanted[Value]:
    """A value that a reader needs, and how to load it."""

    key: Hashable
    size_bytes: int
    load: Callable[[], Awaitable[Value]]
    tenant: str = ""


@dataclass(slots=True, eq=False)
class _Load:
    wanted: Wanted[Any]
    since_s: float
    is_ahead: bool = False
    callers: int = 0
    task: asyncio.Task[Any] | None = None
    """None while the load waits for room."""
    result: asyncio.Future[Any] = field(default_factory=asyncio.Future)


class ReadCache:
    """Holds values that are loaded or being loaded. Finished ones are evicted first, then by age.

    Half of the budget at most is for reading ahead, and half for the loads of one tenant. Tenants
    that wait for room take turns. A value that exceeds the whole budget is loaded alone.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._values: OrderedDict[Hashable, tuple[Any, int]] = OrderedDict()
        self._unread: OrderedDict[Hashable, tuple[Any, int, float]] = OrderedDict()
        """The values that were read ahead, with their sizes and the ends of their `UNREAD_S`."""
        self._finished: dict[Hashable, int] = {}
        """The sizes of those `_values` that their last reader has finished."""
        self._loads: dict[Hashable, _Load] = {}
        self._waiting: dict[str, dict[_Load, None]] = {}
        """The loads that wait for room, by tenant. Each has a caller, which bounds them."""
        self._loading_bytes = Counter[str]()
        self._unread_bytes = self._loading_ahead_bytes = self._finished_bytes = 0
        self._progress_s = 0.0
        """When a load last succeeded, or started while no other was running."""
        self.size_bytes = 0
        """The size of the values, including those being loaded."""

    def __contains__(self, key: Hashable) -> bool:
        return key in self._values or key in self._unread

    def cached[Value](self, wanted: Wanted[Value]) -> Value | None:
        """Return the value if it is loaded, and mark it as used."""
        if wanted.key in self._unread:
            self._release(wanted.key)
            self._start_waiting()
        if wanted.key not in self._values:
            return None
        self._values.move_to_end(wanted.key)
        self._forget_finished(wanted.key)
        value: Value = self._values[wanted.key][0]
        return value

    async def get[Value](self, wanted: Wanted[Value]) -> Value:
        """Return the value, and load it if necessary. A failed load is not cached.

        A load that has started continues if its callers are cancelled, so that a retry of a request
        that timed out finds the value.
        """
        if (value := self.cached(wanted)) is not None:
            return value
        if (load := self._loads.get(wanted.key)) is None:
            load = self._loads[wanted.key] = _Load(wanted, _now_s())
            self._waiting.setdefault(wanted.tenant, {})[load] = None
            self._start_waiting()
        load.callers += 1
        try:
            loaded: Value = await shield(load.result)
            return loaded
        finally:
            load.callers -= 1
            if not load.callers and load.task is None and not load.result.done():
                self._dequeue(load)
                del self._loads[wanted.key]
                self._start_waiting()

    def prefetch(self, wanted: Wanted[Any]) -> None:
        """Start to load a value, unless that could delay a caller of `get`."""
        key, size_bytes = wanted.key, wanted.size_bytes
        if key in self._values:
            self._values.move_to_end(key)
            self._forget_finished(key)
        elif not (key in self._unread or key in self._loads):
            self._release_expired()
            if (
                self._unread_bytes + self._loading_ahead_bytes + size_bytes <= self._max_bytes // 2
                and self._has_share(wanted)
                and self._has_room(wanted)
                and wanted.tenant not in self._waiting
                and self._next_waiting() is None
            ):
                self._loads[key] = _Load(wanted, _now_s(), is_ahead=True)
                self._start(self._loads[key])

    def finished(self, key: Hashable) -> None:
        """Note that a reader is done with a value. Such values keep a quarter of the budget."""
        if key in self._values and key not in self._finished:
            self._finished[key] = size_bytes = self._values[key][1]
            self._finished_bytes += size_bytes
            while self._finished_bytes > self._max_bytes // 4 and len(self._finished) > 1:
                self._drop(next(iter(self._finished)))

    def waited_s(self, key: Hashable) -> float:
        """Return for how long this value has been loading, or all loads have made no progress."""
        now_s = _now_s()
        since_s = self._loads[key].since_s if key in self._loads else now_s
        return now_s - min(since_s, self._progress_s if self._loading_bytes else now_s)

    def close(self) -> None:
        """Fail the loads, and drop the values."""
        for load in [*self._loads.values()]:
            if load.task is None:
                self._dequeue(load)
                self._fail(load, None)
            else:
                load.task.cancel()
        while self._values or self._unread:
            self._evict()

    def _has_share(self, wanted: Wanted[Any]) -> bool:
        loading_bytes = self._loading_bytes[wanted.tenant]
        return not loading_bytes or loading_bytes + wanted.size_bytes <= self._max_bytes // 2

    def _has_room(self, wanted: Wanted[Any]) -> bool:
        kept_bytes = self._loading_bytes.total() + self._unread_bytes
        return not self._loading_bytes or kept_bytes + wanted.size_bytes <= self._max_bytes

    def _next_waiting(self) -> _Load | None:
        firsts = (next(iter(loads)) for loads in self._waiting.values())
        return next((load for load in firsts if self._has_share(load.wanted)), None)

    def _start_waiting(self) -> None:
        while (load := self._next_waiting()) is not None and self._has_room(load.wanted):
            self._dequeue(load)
            if (tenant := load.wanted.tenant) in self._waiting:
                self._waiting[tenant] = self._waiting.pop(tenant)
            self._start(load)

    def _dequeue(self, load: _Load) -> None:
        loads = self._waiting[load.wanted.tenant]
        del loads[load]
        if not loads:
            del self._waiting[load.wanted.tenant]

    def _release(self, key: Hashable) -> None:
        value, size_bytes, _ = self._unread.pop(key)
        self._unread_bytes -= size_bytes
        self._values[key] = value, size_bytes

    def _release_expired(self) -> None:
        now_s = _now_s()
        while self._unread and self._unread[key := next(iter(self._unread))][2] <= now_s:
            self._release(key)

    def _evict(self) -> None:
        if not self._values:
            self._release(next(iter(self._unread)))
        self._drop(next(iter(self._finished or self._values)))

    def _drop(self, key: Hashable) -> None:
        self._forget_finished(key)
        self.size_bytes -= self._values.pop(key)[1]

    def _forget_finished(self, key: Hashable) -> None:
        self._finished_bytes -= self._finished.pop(key, 0)

    def _start(self, load: _Load) -> None:
        wanted = load.wanted

        async def run() -> Any:
            return await wanted.load()

        if not self._loading_bytes:
            self._progress_s = _now_s()
        self._release_expired()
        self._loading_bytes[wanted.tenant] += wanted.size_bytes
        self._loading_ahead_bytes += wanted.size_bytes * load.is_ahead
        self.size_bytes += wanted.size_bytes
        while (self._values or self._unread) and self.size_bytes > self._max_bytes:
            self._evict()
        load.task = asyncio.get_running_loop().create_task(run(), name="offloaded read")
        load.task.add_done_callback(partial(self._ended, load))

    def _ended(self, load: _Load, task: asyncio.Task[Any]) -> None:
        key, size_bytes = load.wanted.key, load.wanted.size_bytes
        self._loading_bytes -= Counter({load.wanted.tenant: size_bytes})
        self._loading_ahead_bytes -= size_bytes * load.is_ahead
        if task.cancelled() or task.exception() is not None:
            self.size_bytes -= size_bytes
            self._fail(load, None if task.cancelled() else task.exception())
        else:
            del self._loads[key]
            self._progress_s = _now_s()
            if load.is_ahead and not load.callers:
                self._unread[key] = task.result(), size_bytes, self._progress_s + UNREAD_S
                self._unread_bytes += size_bytes
            else:
                self._values[key] = task.result(), size_bytes
            load.result.set_result(task.result())
        self._start_waiting()

    def _fail(self, load: _Load, error: BaseException | None) -> None:
        del self._loads[load.wanted.key]
        load.result.set_exception(error or EntryUnknown("the broker is stopping"))
        load.result.exception()  # it may have no caller


def _now_s() -> float:
    return asyncio.get_running_loop().time()
