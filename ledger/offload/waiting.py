"""Lets a task choose how long its reads of offloaded ledgers wait for the store.

By default a read waits. Work that has other things to do uses `short_wait` or `limited_wait`, and a
loop that serves many readers uses `ColdReads`. The choice applies to all reads that the task makes
in the block, at any depth, but not to the tasks that it starts.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from ledger.offload.cache import ReadCache, Wanted
from ledger.offload.failures import OFFLOADED_LEDGER
from magnetar.errors import EntryUnknown
from magnetar.runtime.clock import Clock

SHORT_WAIT_S: Final = 0.25
LIMITED_WAIT_S: Final = 3.0
RETRY_S: Final = 0.5
MAX_COLD_READS: Final = 16
"""The number of reads of one `ColdReads` that load or keep values at a time."""
MAX_KEPT_VALUES: Final = 4
"""The number of values that one read keeps. A search at a ledger's end needs two of each kind."""

_Get = Callable[[ReadCache, Wanted[Any]], Awaitable[Any]]
_chosen = ContextVar[tuple[object, _Get | None]]("waiting for the store", default=(None, None))


class StoreUnavailable(EntryUnknown):
    """The object store has failed, or has not responded in the time that the reader has."""


class StillLoading(StoreUnavailable):
    """An attempt of `ColdReads` needs a value that is being loaded."""


async def loaded[Value](cache: ReadCache, wanted: Wanted[Value], max_wait_s: float) -> Value:
    """Return a value from the cache, waiting as the task has chosen, or else for `max_wait_s`."""
    if (value := cache.cached(wanted)) is not None:
        return value
    task, get = _chosen.get()
    if get is None or task is not asyncio.current_task():
        return await _get_within(max_wait_s, cache, wanted)
    found: Value = await get(cache, wanted)
    return found


async def wait_for_search(search: asyncio.Task[Any]) -> None:
    """Wait for the end of a search, but only briefly if the task has chosen to limit its wait."""
    task, get = _chosen.get()
    is_limited = get is not None and task is asyncio.current_task()
    await asyncio.wait([search], timeout=SHORT_WAIT_S if is_limited else None)
    if not search.done():
        raise StoreUnavailable(f"the store is being searched for an {OFFLOADED_LEDGER}; try again")


def short_wait() -> AbstractContextManager[None]:
    """Limit the wait for work that can do without the entry, such as statistics."""
    return _choosing(partial(_get_unless_late, SHORT_WAIT_S))


def limited_wait() -> AbstractContextManager[None]:
    """Limit the wait for work that is repeated if it fails, and that other work waits for."""
    return _choosing(partial(_get_unless_late, LIMITED_WAIT_S))


@contextmanager
def _choosing(get: _Get) -> Iterator[None]:
    before = _chosen.get()
    _chosen.set((asyncio.current_task(), get))
    try:
        yield
    finally:
        _chosen.set(before)  # `reset` fails if the garbage collector closes the coroutine


async def _get_unless_late[Value](wait_s: float, cache: ReadCache, wanted: Wanted[Value]) -> Value:
    """Count the time that others have waited, so that a store that hangs delays only the first."""
    return await _get_within(wait_s - cache.waited_s(wanted.key), cache, wanted)


async def _get_within[Value](wait_s: float, cache: ReadCache, wanted: Wanted[Value]) -> Value:
    try:
        async with asyncio.timeout(wait_s):
            return await cache.get(wanted)
    except TimeoutError:
        raise StoreUnavailable(
            f"cannot read an {OFFLOADED_LEDGER}: the object store has not responded yet; try again"
        ) from None


class _ColdRead:
    """What one read has loaded so far. It keeps the values, since the cache may evict them."""

    def __init__(self, slots: asyncio.Semaphore, clock: Clock) -> None:
        self._slots = slots
        self._clock = clock
        self._has_slot = self._has_failed = False
        self._values: dict[Hashable, Any] = {}
        self._error: Exception | None = None
        self._task: asyncio.Task[None] | None = None
        self.on_loaded: Callable[[], None] = lambda: None

    async def get(self, cache: ReadCache, wanted: Wanted[Any]) -> Any:
        if wanted.key in self._values:
            return self._values[wanted.key]
        if (error := self._error) is not None:
            self._error = None
            raise error
        if self._task is None:
            self._task = asyncio.create_task(self._load(cache, wanted), name="cold read")
        raise StillLoading("the messages are being read from the object store")

    async def _load(self, cache: ReadCache, wanted: Wanted[Any]) -> None:
        if self._has_failed:
            await self._clock.sleep(RETRY_S)
        if not self._has_slot:
            self._has_slot = await self._slots.acquire()
        try:
            self._values[wanted.key] = await cache.get(wanted)
        except Exception as error:  # the next attempt raises it
            self._error = error
            self._release()
        self._has_failed, self._task = self._error is not None, None
        if len(self._values) > MAX_KEPT_VALUES:
            del self._values[next(iter(self._values))]
        self.on_loaded()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._release()

    def _release(self) -> None:
        self._values.clear()
        if self._has_slot:
            self._has_slot = False
            self._slots.release()


class ColdReads[Key: Hashable]:
    """The reads of one loop that wait for the store in the background, each under a key."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slots = asyncio.Semaphore(MAX_COLD_READS)
        self._reads: dict[Key, _ColdRead] = {}

    def __len__(self) -> int:
        return len(self._reads)

    @contextmanager
    def attempt(self, key: Key, on_loaded: Callable[[], None]) -> Iterator[None]:
        """Make the block's reads raise StillLoading instead of waiting for the store.

        After StillLoading, `on_loaded` is called when the next attempt will get further, or will
        raise the store's error. Attempt the read again, or `drop` it.
        """

        def get(cache: ReadCache, wanted: Wanted[Any]) -> Awaitable[Any]:
            if (read := self._reads.get(key)) is None:
                read = self._reads[key] = _ColdRead(self._slots, self._clock)
            read.on_loaded = on_loaded
            return read.get(cache, wanted)

        is_over = True
        try:
            with _choosing(get):
                yield
        except StoreUnavailable:
            is_over = False
            raise
        finally:
            if is_over:
                self.drop(key)

    def drop(self, key: Key) -> None:
        """Give up a read, if there is one."""
        if (read := self._reads.pop(key, None)) is not None:
            read.close()

    def keep_only(self, keys: Container[Key]) -> None:
        """Give up the reads with other keys."""
        for key in [one for one in self._reads if one not in keys]:
            self.drop(key)

    def close(self) -> None:
        """Give up all reads."""
        self.keep_only(())
