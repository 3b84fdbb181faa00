"""The old owner's side of a hand-off (M16).

    compact the state ─▶ the target reads ahead ─▶ consumers settle     producers go on
      ─▶ drain ─▶ close ledgers ─▶ name the target ─▶ tell clients      producers wait

A failure up to the target's answer leaves the topic here, undisturbed. After that the topic closes
in any case, and whoever loads it next recovers it as after a crash.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

from broker.balance.peer import Connect
from broker.ownership.topic_registry import TopicRegistry
from broker.settings import BalanceLimits
from broker.topic.topic import Topic
from magnetar.errors import ResourceInUse
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerRegistration

REPLAYED_BYTES: Final = 4 << 10
"""A longer state log is compacted first, since producers wait while the target replays it."""
LOOK_S: Final = 0.01

_log = logging.getLogger(__name__)


class HandOffs:
    """At most one task per topic."""

    def __init__(
        self, registry: TopicRegistry, connect: Connect, clock: Clock, limits: BalanceLimits
    ) -> None:
        self._registry = registry
        self._connect = connect
        self._clock = clock
        self._limits = limits
        self.tasks: dict[Topic, asyncio.Task[None]] = {}
        self.completed = 0
        self.failed = 0

    async def move(self, topic: Topic, target: BrokerRegistration) -> None:
        """Hand the topic over, or join its hand-off. Cancelling the caller does not stop it."""
        if topic not in self.tasks:
            task = self.tasks[topic] = asyncio.create_task(
                self._move(topic, target), name=f"hand-off of {topic.name}")
            task.add_done_callback(lambda _: self._ended(topic))
        await asyncio.shield(self.tasks[topic])

    def _ended(self, topic: Topic) -> None:
        task = self.tasks.pop(topic)
        if task.cancelled() or task.exception():
            self.failed += 1
        else:
            self.completed += 1

    async def _move(self, topic: Topic, target: BrokerRegistration) -> None:
        topic.refuse_if_closing()
        if topic.guarded_dispatch_blocked():  # the target would not know that it has to wait (I17)
            raise ResourceInUse(f"another broker may still serve {topic.name}; try again")
        if topic.state.outgrew(REPLAYED_BYTES):
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limits.call_timeout_s):
                    await topic.state.compact()
        await self._connect(target).expect(topic.name)
        await self._settle_consumers(topic)
        topic.refuse_if_closing()
        await self._registry.unload(topic, target)
        _log.info("%s was handed over to %s", topic.name, target.broker_id)

    async def _settle_consumers(self, topic: Topic) -> None:
        """The target could give a message that one consumer is working on to another. A sole
        consumer need not settle: it drops what it gets twice."""
        shared = [one for one in topic.durable_subscriptions() if len(one.consumers) > 1]
        for subscription in shared:
            subscription.recall()
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.settle_s):
                while any(one.dispatcher.in_flight for one in shared):
                    await self._clock.sleep(LOOK_S)
