"""Keeps non-persistent topics within their memory limits by dropping the oldest messages.

There is a limit per topic and a limit per broker. At the broker's limit, the tenant that uses the
most loses messages, first in its least recently active topic. A topic counts as active when it
starts a new in-memory segment. If a dropped message was still unacknowledged, the loss is logged,
and counted per subscription, topic and broker. A queue's topic spills such messages to the bookies.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Iterable
from typing import Protocol

from broker.topic.log.memory_log import MemoryLog
from broker.topic.log.topic_log import TopicLog
from broker.topic.publishing.host import TopicCounters
from broker.topic.rates.byte_budget import ByteBudget
from broker.topic.state.skip_history import Cause
from broker.topic.subscriptions.subscription import Subscription
from ledger.spill_store import SpillStore
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

SPILL_RETRY_S = 1.0

_log = logging.getLogger(__name__)


class KeptTopic(Protocol):
    """The members of `Topic` that `MemoryKeeper` uses."""

    @property
    def name(self) -> str: ...

    def durable_subscriptions(self) -> Iterable[Subscription]:
        """Return the subscriptions that keep their cursor for the life of the topic."""


class MemoryBudget:
    """Limits the total memory of a broker's non-persistent topics."""

    def __init__(self, limit_bytes: int, spill_store: SpillStore, clock: Clock) -> None:
        self.limit_bytes = limit_bytes
        self.spill_store = spill_store
        self.clock = clock
        self.used_bytes = 0
        self._used_by_tenant: dict[str, int] = {}
        self._queues = ByteBudget(limit_bytes)
        """The memory of the topics that spill unacknowledged messages instead of dropping them."""
        self._used_by_queue: dict[MemoryKeeper, int] = {}
        self._keepers: dict[str, OrderedDict[MemoryKeeper, None]] = {}
        self._enforcing = False

    def added(self, keeper: MemoryKeeper, size_bytes: int) -> None:
        """Account for a change in a topic's memory use, which may be negative."""
        self.used_bytes += size_bytes
        if used_bytes := self._used_by_tenant.pop(keeper.tenant, 0) + size_bytes:
            self._used_by_tenant[keeper.tenant] = used_bytes
        if keeper.keeps_unacknowledged:
            self._queues.take(keeper.tenant, (), size_bytes)
            if used_bytes := self._used_by_queue.pop(keeper, 0) + size_bytes:
                self._used_by_queue[keeper] = used_bytes
        if self.used_bytes > self.limit_bytes and not self._enforcing:
            self._enforcing = True
            asyncio.get_running_loop().call_soon(self._enforce)

    def used_now(self, keeper: MemoryKeeper) -> None:
        """Mark a keeper's topic as the most recently active, so that it loses messages last."""
        keepers = self._keepers.setdefault(keeper.tenant, OrderedDict())
        keepers[keeper] = None
        keepers.move_to_end(keeper)

    def forget(self, keeper: MemoryKeeper) -> None:
        if (keepers := self._keepers.get(keeper.tenant)) is not None:
            keepers.pop(keeper, None)
            if not keepers:
                del self._keepers[keeper.tenant]

    def make_room_in_queues(self, tenant: str) -> bool:
        """Return whether a tenant's queues are within their share. Drop acknowledged messages."""
        if not self._queues.has_room(tenant):
            for keeper in self._keepers.get(tenant, ()):
                while keeper.keeps_unacknowledged and keeper.drop_oldest():
                    if self._queues.has_room(tenant):
                        return True
            return False
        return True

    def largest_queue(self) -> MemoryKeeper | None:
        """Return the keeper of the queue that uses the most memory, if any uses some."""
        return max(self._used_by_queue, key=self._used_by_queue.__getitem__, default=None)

    def _enforce(self) -> None:
        self._enforcing = False
        while self.used_bytes > self.limit_bytes and self._keepers:
            tenant = max(self._keepers, key=lambda one: self._used_by_tenant.get(one, 0))
            keeper = next(iter(self._keepers[tenant]))
            if not keeper.drop_oldest():
                self.forget(keeper)  # added again when it begins its next segment


class MemoryKeeper:
    """Limits the memory of one topic."""

    def __init__(
        self, tenant: str, budget: MemoryBudget, counters: TopicCounters, limit_bytes: int
    ) -> None:
        self.tenant = tenant
        self._budget = budget
        self._counters = counters
        self._limit_bytes = limit_bytes
        self._topic: KeptTopic | None = None
        self._log: TopicLog | None = None
        self._memory: MemoryLog | None = None
        self._enforcing = False
        self._logged_messages = 0
        self.namespace_created_ms: int | None = None
        self.keeps_unacknowledged = False
        """If true, only acknowledged messages are dropped, and a producer asks `make_room`."""
        self.dropped_messages = 0
        """The number of messages dropped before every subscription had acknowledged them."""
        self.dropped_of: dict[str, int] = {}
        """The number of unacknowledged messages that were dropped, by subscription."""

    def keep(self, topic: KeptTopic, log: TopicLog, memory: MemoryLog) -> None:
        """Set the topic whose memory this object limits.

        The topic cannot be passed to the constructor, because it is created after this object.
        """
        self._topic, self._log, self._memory = topic, log, memory

    def segment_began(self) -> None:
        """Schedule a check of the topic's memory limit, because a new segment has started."""
        self._budget.used_now(self)
        if not self._enforcing:
            self._enforcing = True
            asyncio.get_running_loop().call_soon(self._enforce)

    def _enforce(self) -> None:
        self._enforcing = False
        while self._memory is not None and self._memory.held_bytes > self._limit_bytes:
            if not self.drop_oldest():
                break

    def drop_oldest(self) -> bool:
        """Drop the oldest segment. Return False if there is none, or a queue needs it (Q8)."""
        if self._memory is None or self._log is None or not self._memory.record.ledgers:
            return False
        if self.keeps_unacknowledged and not self._is_oldest_acknowledged():
            return False
        begins = self._first_ordinal()
        self._memory.drop_oldest()
        self._log.forget_ledgers()
        self._count(begins, self._first_ordinal())
        return True

    def _is_oldest_acknowledged(self) -> bool:
        assert self._topic is not None and self._log is not None and self._memory is not None
        later = self._memory.record.ledgers[1:2]
        end = self._log.index.first_ordinal_of(later[0].ledger_id) if later else None
        end = self._log.next_ordinal if end is None else end
        return all(one.cursor.floor >= end for one in self._topic.durable_subscriptions())

    def make_room(self, size_bytes: int) -> bool:
        """Drop the oldest segments until a batch fits. Return whether it does."""
        while (memory := self._memory) is not None and (
            memory.held_bytes and memory.held_bytes + size_bytes > self._limit_bytes
        ):
            if not self.drop_oldest():
                return False
        while self.keeps_unacknowledged and not self._budget.make_room_in_queues(self.tenant):
            if not self.drop_oldest():
                return False
        return True

    @property
    def spilled_bytes(self) -> int:
        return 0 if self._memory is None else self._memory.spilled_bytes

    async def spill(self, size_bytes: int) -> MagnetarError | None:
        """Try to free memory for a batch that `make_room` has refused, which may take a while.

        At the broker's limit, the largest queue spills. Return an error if none may spill.
        """
        budget, memory = self._budget, self._memory
        if (refusal := budget.spill_store.refusal()) is not None:
            return refusal
        if memory is None or not 0 < memory.held_bytes > self._limit_bytes - size_bytes:
            memory = (budget.largest_queue() or self)._memory
        try:
            if memory is not None:
                await memory.spill(budget.spill_store)
                return None
        except MagnetarError as error:
            _log.warning("publishes to a queue in memory wait, because it cannot spill: %s", error)
        await budget.clock.sleep(SPILL_RETRY_S)
        return None

    def ended(self) -> None:
        """Count the remaining messages as dropped, because the topic is closing."""
        if self._log is not None and self._topic is not None:
            self._log.evict_from_cache()
            # A queue without its subscription was deleted on purpose.
            if not self.keeps_unacknowledged or [*self._topic.durable_subscriptions()]:
                self._count(self._first_ordinal(), self._log.end_ordinal, moved=False)
            self.log_dropped()
        self._budget.forget(self)
        self._topic = self._log = self._memory = None

    def log_dropped(self) -> None:
        """Log how many messages were dropped since the last call."""
        if self.dropped_messages > self._logged_messages and self._topic is not None:
            _log.warning(
                "%s: dropped %d messages that not every subscription had acknowledged; a"
                " non-persistent topic is kept in memory only, up to %d bytes",
                self._topic.name,
                self.dropped_messages - self._logged_messages,
                self._limit_bytes,
            )
            self._logged_messages = self.dropped_messages

    def _first_ordinal(self) -> int:
        assert self._log is not None and self._memory is not None
        ledgers = self._memory.record.ledgers
        first = self._log.index.first_ordinal_of(ledgers[0].ledger_id) if ledgers else None
        return self._log.end_ordinal if first is None else first

    def _count(self, begins: int, ends: int, *, moved: bool = True) -> None:
        """Count a range of messages as dropped.

        `begins` and `ends` are ordinals (message numbers), and `ends` is exclusive. If `moved` is
        true, also advance the subscriptions' cursors past the range.
        """
        assert self._topic is not None
        acknowledged = begins
        for number, subscription in enumerate(self._topic.durable_subscriptions()):
            floor = subscription.cursor.floor
            acknowledged = floor if not number else min(acknowledged, floor)
            lost = subscription.backlog.messages
            if moved:
                subscription.passing(0, ends, Cause.DELETED)
                subscription.acknowledge_below(ends)
                lost -= subscription.backlog.messages
            if lost:
                name = subscription.name
                self.dropped_of[name] = self.dropped_of.get(name, 0) + lost
        dropped = max(ends - max(acknowledged, begins), 0)
        self.dropped_messages += dropped
        self._counters.dropped_messages += dropped
