"""Loads topics that have delayed messages but no owner.

Only a topic's owner delivers delayed messages. Without this scanner, a topic that has lost its
owner would deliver no delayed messages until a client opened it.

The metadata store lists the topics with delayed messages, and hashing assigns each topic to one
broker. A broker checks its assigned topics periodically, and whenever a broker joins or leaves.
Topics without a known live owner are checked first. The remaining topics are checked in the
cache, and read at a limited rate if they have changed. Consumers wait for this scan, so it does not
give way as background work does.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable

from broker.cluster.ownership.cached_topics import CachedTopics
from broker.cluster.ownership.ownership import Ownership, preferred
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.cluster.ownership.topic_scanner import Visit
from broker.settings import BrokerLimits
from magnetar.errors import InvalidArgument, MagnetarError, NotFound
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock, yield_to_loop
from metadata.brokers import BrokerDirectory
from metadata.scheduled_topics import ScheduledTopics
from metadata.store import MetadataStore
from metadata.topics import Owner, TopicRepository
from serverlib.in_turns import in_turns
from serverlib.throttle import Throttle

_log = logging.getLogger(__name__)


class ScheduleScanner:
    """Finds and loads this broker's share of the unowned topics with delayed messages."""

    def __init__(
        self,
        store: MetadataStore,
        cached: CachedTopics,
        registry: TopicRegistry,
        ownership: Ownership,
        directory: BrokerDirectory,
        broker_id: str,
        is_serving: Callable[[], bool],
        open_topic: Visit,
        clock: Clock,
        limits: BrokerLimits,
    ) -> None:
        self._topics = TopicRepository(store)
        self._cached = cached
        self._registry = registry
        self._ownership = ownership
        self._directory = directory
        self._broker_id = broker_id
        self._is_serving = is_serving
        self._open_topic = open_topic
        self._reads = Throttle(clock, limits.schedule_scan_reads_per_second)
        self._limits = limits
        self._left: set[str] = set()
        """The topics that still had delayed messages when this broker closed them.

        Every scan checks them until they have an owner again.
        """
        self._owners: dict[str, Owner] = {}
        """The last known owners of the scanned topics, for topics that another broker has
        loaded.
        """
        self._soon = asyncio.Event()
        self.visits = 0
        """How many times this scanner has loaded a topic to deliver its delayed messages."""

    def released(self, name: str) -> None:
        """Stop checking a topic in every scan, because this broker has given up ownership of the
        topic.

        This undoes `ScheduleScanner.left`. From now on, the topic is checked only by the broker
        that hashing assigns to it.
        """
        self._left.discard(name)

    def scan_soon(self) -> None:
        """Start a scan now, because a broker joined or left."""
        self._soon.set()

    def left(self, name: str) -> None:
        """Record that this broker has closed a topic that still has delayed messages.

        Every scan then checks the topic until it has an owner again.
        """
        self._left.add(name)

    async def run(self) -> None:
        """Scan periodically until cancelled."""
        while True:
            self._soon.clear()
            try:
                if self._is_serving():
                    await self.scan()
            except MagnetarError as error:
                _log.info("checking delayed messages of unloaded topics was postponed: %s", error)
            except Exception:
                _log.exception("checking delayed messages of unloaded topics failed")
            try:
                async with asyncio.timeout(self._limits.schedule_scan_interval_s):
                    await self._soon.wait()
            except TimeoutError:
                continue

    async def scan(self) -> None:
        """Load the unowned topics that have delayed messages. Raises MetadataError.

        Topics with a known live owner are checked last. A call of `scan_soon` cuts these last
        checks short.
        """
        orphaned: list[tuple[str, list[LedgerId]]] = []
        others: list[tuple[str, list[LedgerId]]] = []
        owners: dict[str, Owner] = {}
        unmarked = set(self._left)
        await self._cached.store.catch_up()
        # No other broker checks a topic that was left here, so its mark must not be missed.
        index = self._topics.scheduled if unmarked else ScheduledTopics(self._cached.store)
        async for part in index.by_bucket():
            await yield_to_loop()
            unmarked.difference_update(part)
            for name, marks in part.items():
                if not self._is_mine(name):
                    continue
                owner = self._owners.get(name)
                if owner is not None and self._seems_alive(owner):
                    owners[name] = owner
                    others.append((name, marks))
                else:
                    orphaned.append((name, marks))
        self._owners = owners
        self._left -= unmarked
        await self._check_all(orphaned)
        async for name, marks in in_turns(others):
            if self._soon.is_set():
                return
            if len(marks) == 1 and await self._is_unchanged(name):
                continue
            await self._try_check(name, marks)
            await self._reads.spend(1)

    async def _is_unchanged(self, name: str) -> bool:
        """Return whether a topic still has delayed messages, and its last known owner."""
        try:
            summary = await self._cached.summary(name)
        except MagnetarError:
            return False
        is_served = summary.has_schedule and summary.owner == self._owners.get(name)
        return is_served and name not in self._left

    def _is_mine(self, name: str) -> bool:
        if name in self._left:
            return True
        chosen = preferred(name, self._directory.all())
        return chosen is not None and chosen.broker_id == self._broker_id

    def _seems_alive(self, owner: Owner) -> bool:
        broker = self._directory.get(owner.broker_id)
        return broker is not None and broker.incarnation == owner.incarnation

    async def _check_all(self, marked: Iterable[tuple[str, list[LedgerId]]]) -> None:
        """Check several topics concurrently, since loading can be slow."""
        waiting = iter(marked)

        async def work() -> None:
            async for name, marks in in_turns(waiting):
                await self._try_check(name, marks)

        async with asyncio.TaskGroup() as group:
            for _ in range(self._limits.schedule_scan_concurrency):
                group.create_task(work())

    async def _try_check(self, name: str, marks: list[LedgerId]) -> None:
        try:
            await self._check(name, marks)
        except MagnetarError as error:
            _log.info(
                "%s was not loaded for its delayed messages; trying again in the next scan: %s",
                name,
                error,
            )

    async def _check(self, name: str, marks: list[LedgerId]) -> None:
        here = self._registry.get(name)
        if here is not None and here.log.managed.record.has_schedule:
            await self._topics.scheduled.unmark(name, marks[:-1])  # the newest mark is enough
            return
        try:
            record = await self._topics.peek(name)
        except NotFound, InvalidArgument:  # deleted; or a partitioned topic has its name now
            await self._forget(name, marks)
            return
        if not record.has_schedule:
            await self._forget(name, marks)
            return
        await self._topics.scheduled.unmark(name, marks[:-1])
        if here is not None or record.deleting:
            return
        owner = record.owner
        alive = None if owner is None else await self._ownership.owner_alive(owner)
        if owner is not None and alive is not None and alive.broker_id != self._broker_id:
            self._owners[name] = owner
            self._left.discard(name)
            return
        self.visits += 1
        await self._open_topic(name)
        self._left.discard(name)

    async def _forget(self, name: str, marks: list[LedgerId]) -> None:
        self._left.discard(name)
        self._owners.pop(name, None)
        await self._topics.scheduled.unmark(name, marks)
