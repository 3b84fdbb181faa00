"""The topics that this broker serves: loaded on first use, and unloaded when idle."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

from cachetools import FIFOCache

from broker.cluster.ownership.ownership import HERE, OwnerDecision
from broker.settings import BrokerLimits
from broker.topic.topic import Topic
from ledger.load_admission import LoadAdmission
from magnetar.concurrency.shielded import shield
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import (
    ConnectionFailed,
    InvalidFrame,
    LedgerError,
    MagnetarError,
    NotOwner,
    NotSupported,
    OperationTimeout,
)
from metadata.brokers import BrokerRegistration
from serverlib.runtime.cycles import free_when_unused

MANY_LOADS: Final = 24

Load = Callable[[str, OwnerDecision], Awaitable[Topic]]
MAX_FAILURES: Final = 1_000
FAILURE_KEPT_S: Final = 60.0


class LoadFailure(NamedTuple):
    """A topic that could not be loaded, with the error's text and the event loop's time."""

    name: str
    reason: str
    time_s: float


class TopicRegistry:
    """The loaded topics of one broker. Concurrent requests for a topic load it only once."""

    def __init__(self, load: Load, limits: BrokerLimits) -> None:
        self._load = load
        self._limits = limits
        self._loads = LoadAdmission(limits.load_timeout_s)
        self._topics: dict[str, Topic] = {}
        self._loading: dict[str, asyncio.Task[Topic]] = {}
        self.mass_loads = 0
        """Grows with each load that begins or ends while `MANY_LOADS` are running."""
        self._closing: dict[str, asyncio.Task[None]] = {}
        self._failures = FIFOCache[str, LoadFailure](MAX_FAILURES)
        self._ending: set[asyncio.Task[None]] = set()
        self.departures = Waiters()
        """The tasks that wait until a topic has closed, has moved away or is no longer claimed."""

    def __len__(self) -> int:
        return len(self._topics)

    def all(self) -> list[Topic]:
        """Return all loaded topics, in the order in which they were loaded."""
        return list(self._topics.values())

    def get(self, name: str) -> Topic | None:
        """Return the topic if it is loaded and not closing, otherwise None."""
        topic = self._topics.get(name)
        return None if topic is None or topic.closing else topic

    def is_busy_with(self, name: str) -> bool:
        """Return whether the topic is being loaded, closed or deleted."""
        return name in self._loading or name in self._closing

    def busy_names(self) -> list[str]:
        """Return the names of the topics that are being loaded, closed or deleted."""
        return [*self._loading, *self._closing]

    def check_capacity(self) -> None:
        """Raise ConnectionFailed if the broker has reached its limit of loaded topics."""
        if len(self._topics) + len(self._loading) >= self._limits.topics:
            raise ConnectionFailed(
                "this broker cannot load more topics: the limit is"
                f" {self._limits.topics:,} (setting topics)"
            )

    async def obtain(self, name: str, decision: OwnerDecision = HERE) -> Topic:
        """Return the topic, loading it if necessary. Raises the error of a failed load."""
        topic = self.get(name)
        if topic is not None:
            return topic
        task = self.start_loading(name, decision)
        try:
            return await shield(task)
        except asyncio.CancelledError:
            waiter = asyncio.current_task()
            if task.cancelled() and (waiter is None or not waiter.cancelling()):
                raise NotOwner(f"this broker gave up loading {name}; look it up again") from None
            raise
        finally:
            del task  # the traceback of its error has this frame

    def is_loading(self, name: str) -> bool:
        return name in self._loading

    async def wait_for_loads(self, is_wanted: Callable[[str], bool], timeout_s: float) -> list[str]:
        """Wait for the wanted topics that are loading now. Return those that are still loading."""
        loads = {name: task for name, task in self._loading.items() if is_wanted(name)}
        if loads:
            await asyncio.wait(loads.values(), timeout=timeout_s)
        return [name for name, task in loads.items() if not task.done()]

    def start_loading(self, name: str, decision: OwnerDecision) -> asyncio.Task[Topic]:
        """Start to load a topic that is not loaded, unless that has begun. Return the task."""
        task = self._loading.get(name)
        if task is None:
            self.check_capacity()
            task = asyncio.get_running_loop().create_task(self._run_load(name, decision))
            self._loading[name] = task
            self.mass_loads += len(self._loading) >= MANY_LOADS
            task.add_done_callback(lambda done: self._loaded(name, done))
        return task

    async def _run_load(self, name: str, decision: OwnerDecision) -> Topic:
        if decision.wait_for_wave is not None:
            await decision.wait_for_wave()
        await self.until_closed(name)
        try:
            async with self._loads.admitted():
                topic = await self._load(name, decision)
        except TimeoutError:
            raise OperationTimeout(
                f"loading {name} made no progress for {self._limits.load_timeout_s:g} s (setting"
                " load_timeout_s); try again"
            ) from None
        self._topics[name] = topic
        return topic

    async def until_closed(self, name: str) -> None:
        """Wait until the topic has closed, if it is closing."""
        closing = self._closing.get(name)
        if closing is not None:
            await asyncio.wait([closing])

    async def until_handed_over(self, name: str) -> None:
        """Wait until the topic has closed, if it is being handed off to another broker."""
        topic = self._topics.get(name)
        if topic is not None and topic.successor is not None:
            await self.until_closed(name)

    def _loaded(self, name: str, task: asyncio.Task[Topic]) -> None:
        self.mass_loads += len(self._loading) >= MANY_LOADS
        self._loading.pop(name, None)
        self._failures.pop(name, None)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            free_when_unused(task)
        if isinstance(error, LedgerError | InvalidFrame | NotSupported | OperationTimeout):
            self._failures[name] = LoadFailure(name, str(error), task.get_loop().time())

    def recent_failures(self) -> list[LoadFailure]:
        """Return the topics whose last load, within `FAILURE_KEPT_S`, failed on their data."""
        oldest_s = asyncio.get_running_loop().time() - FAILURE_KEPT_S
        return [failure for failure in self._failures.values() if failure.time_s >= oldest_s]

    def remove(self, topic: Topic) -> None:
        """Forget a topic that has closed."""
        if self._topics.get(topic.name) is topic:
            del self._topics[topic.name]
            self.departures.wake()

    async def unload(self, topic: Topic, successor: BrokerRegistration | None = None) -> None:
        """Close a topic gracefully.

        The topic is closed even if this method raises. A new load of the topic waits until the
        close has finished.
        """
        if topic.closing or topic.name in self._closing:
            return
        topic.successor = successor
        task = asyncio.get_running_loop().create_task(topic.close())
        self._closing[topic.name] = task
        try:
            await shield(task)
        finally:
            free_when_unused(task)
            if task.done():
                self._closing.pop(topic.name, None)
            else:
                task.add_done_callback(partial(self._closed, topic.name))

    def _closed(self, name: str, task: asyncio.Task[None]) -> None:
        self._closing.pop(name, None)
        self._ending.discard(task)
        if not task.cancelled():
            task.exception()  # mark it as retrieved, since all waiters may be gone

    def end(self, topic: Topic, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        """Run `work`, which must close the topic, in a new task, and return the task.

        A new load of the topic waits for the task. Return None if the topic is already closing.
        """
        if topic.closing or topic.name in self._closing:
            work.close()
            return None
        topic.closing = True
        task = asyncio.get_running_loop().create_task(work)
        self._closing[topic.name] = task
        self._ending.add(task)
        task.add_done_callback(partial(self._closed, topic.name))
        return task

    def abandon_all(self) -> None:
        """Drop all topics at once, without closing them, and cancel loading."""
        for task in list(self._loading.values()):
            task.cancel()
        for ending in list(self._ending):
            ending.cancel()
        for topic in self.all():
            topic.abandon()

    async def unload_all(self) -> list[MagnetarError]:
        """Close all topics gracefully, and return the errors.

        If a topic is already being closed or deleted, that operation gets `drain_timeout_s` to
        finish. After the timeout it is cancelled, and another broker completes the work.
        """
        for task in list(self._loading.values()):
            task.cancel()
        if self._ending:
            _, late = await asyncio.wait(self._ending, timeout=self._limits.drain_timeout_s)
            for ending in late:
                ending.cancel()
        results = await asyncio.gather(
            *(self.unload(topic) for topic in self.all()), return_exceptions=True
        )
        for topic in self.all():
            await self.until_handed_over(topic.name)
        return [result for result in results if isinstance(result, MagnetarError)]
