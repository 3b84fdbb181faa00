"""The old owner's side of moving a topic to another broker, the target (M16).

1. While producers continue: compact the topic's state log, let the target prefetch data, and wait
   for consumers to acknowledge their messages.
2. While producers wait: finish pending writes, close the ledgers, record the target as the owner,
   and notify the clients.

If the move fails before the target has accepted the topic, this broker keeps serving the topic.
After a later failure the topic is closed anyway, and its next owner recovers it as after a crash.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from broker.cluster.balance.peer import Connect
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BalanceLimits
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from magnetar.concurrency.shielded import shield
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError, ResourceInUse
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerRegistration

REPLAYED_BYTES: Final = 4 << 10
"""The size above which a topic's state log is compacted before the topic moves to another broker.

Producers must wait while the new owner replays the state log, so the log should be short.
"""
ROUND_TRIPS_S: Final = 0.1
"""The time allowed for a few network round trips between a client and this broker."""

_log = logging.getLogger(__name__)


class HandOffs:
    """Hands topics over to other brokers, with at most one task per topic."""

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
        """Hand the topic to the broker `target`. If a hand-off of the topic is already running,
        wait for it.

        Cancelling the caller does not stop the hand-off.
        """
        if topic not in self.tasks:
            task = self.tasks[topic] = asyncio.create_task(
                self._move(topic, target), name=f"hand-off of {topic.name}"
            )
            task.add_done_callback(lambda _: self._ended(topic))
        await shield(self.tasks[topic])

    def _ended(self, topic: Topic) -> None:
        task = self.tasks.pop(topic)
        if task.cancelled() or task.exception():
            self.failed += 1
        else:
            self.completed += 1

    async def _move(self, topic: Topic, target: BrokerRegistration) -> None:
        topic.refuse_if_closing()
        if topic.dispatch_guard.blocked():  # the target would not know that it has to wait (I17)
            raise ResourceInUse(
                f"cannot move {topic.name} yet: its previous owner may still be serving it; try"
                " again"
            )
        if topic.state.checkpoint_is_due:
            topic.state.checkpoint(lambda _error: None)  # keeps the checkpoint at closing small
        if topic.state.snapshots.outgrew(REPLAYED_BYTES):
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limits.call_timeout_s):
                    await topic.state.compact()
        await self._connect(target).expect(topic.name)
        await all_done(
            self._settle(subscription)
            for subscription in topic.durable_subscriptions()
            if subscription.consumers or subscription.absences
        )
        topic.refuse_if_closing()
        _log.info("handing %s over to %s", topic.name, target.broker_id)
        await self._registry.unload(topic, target)
        await self._clock.sleep(ROUND_TRIPS_S)  # let clients resume before the next move competes

    async def _settle(self, subscription: Subscription) -> None:
        """Wait briefly for the subscription's consumers to acknowledge their messages.

        Otherwise the topic's new owner could redeliver a message to one consumer while another
        consumer is still processing it. If there is only one consumer, it recognizes and discards
        redelivered duplicates. The wait is then shorter, and covers only the acknowledgements that
        were already sent.
        """
        subscription.recall()
        shared = len(subscription.consumers) + len(subscription.absences) > 1
        with suppress(TimeoutError, MagnetarError):  # closing finds a failed log too
            async with asyncio.timeout(self._limits.settle_s if shared else ROUND_TRIPS_S):
                while subscription.view.messages_in_flight:
                    await subscription.dispatcher.activity.wait()
                await subscription.flushed()
