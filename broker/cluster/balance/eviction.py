"""Moves away the topics that this broker must not keep.

A draining broker moves all of its topics. Any other broker moves only the topics that placement
policies do not allow on it. Each broker does this by itself, without the load balancing leader.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Final

from broker.cluster.balance.hand_off import HandOffs
from broker.cluster.balance.load import busy_topics
from broker.cluster.balance.peer import Connect, loads_of
from broker.cluster.ownership.membership import Membership
from broker.cluster.ownership.placement import Placement
from broker.settings import BalanceLimits
from broker.topic.topic import Topic
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory, hand_off_targets

HEAD_START_S: Final = 1.0
STARTING_SHARE: Final = 0.7
"""The fraction of the shutdown time limit `stop_s` within which all topic moves should start."""
MIN_TOPIC_LOAD: Final = 1.0
"""The load assumed for an idle topic, so that idle topics are also spread over the brokers."""

_log = logging.getLogger(__name__)


class Eviction:
    """Moves topics off this broker when it is draining, or when a placement policy forbids them
    here.

    Topics in use are handed to other brokers. Unused topics are only closed, by calling `unload`.
    It calls `on_moved` whenever `moving` has fallen.
    """

    def __init__(
        self,
        broker_id: str,
        membership: Membership,
        directory: BrokerDirectory,
        placement: Placement,
        hand_offs: HandOffs,
        unload: Callable[[Topic], Awaitable[None]],
        on_moved: Callable[[], None],
        connect: Connect,
        clock: Clock,
        limits: BalanceLimits,
    ) -> None:
        self._broker_id = broker_id
        self._membership = membership
        self._directory = directory
        self._placement = placement
        self._hand_offs = hand_offs
        self._unload = unload
        self._on_moved = on_moved
        self._connect = connect
        self._clock = clock
        self._limits = limits
        self.moving = 0
        """The number of topics that are being moved away.

        This includes topics that are already closed, if their metadata records still name this
        broker as the owner.
        """

    async def _misplaced(self, topics: Iterable[Topic]) -> list[Topic]:
        """Return the topics that placement policies do not allow on this broker.

        Unused topics are left out, because maintenance unloads them anyway.
        """
        placed = [
            topic for topic in topics if topic.policies.restrict_brokers and topic.needs_owner
        ]
        allowed = await self._placement.allowed(topic.name for topic in placed)
        return [topic for topic in placed if self._broker_id not in allowed[topic.name]]

    async def evict(self, topics: Iterable[Topic]) -> None:
        """Try once to move each of the topics that must leave this broker.

        The busiest topic moves first, and each goes to the broker with the least load.
        Non-persistent topics are skipped, because their owner is determined by hashing and cannot
        be chosen.
        """
        draining = self._membership.draining
        if not draining:
            topics = await self._misplaced(topics)
        topics = [topic for topic in topics if topic.memory is None]
        others = {
            str(broker.broker_id): broker
            for broker in hand_off_targets(self._directory.all())
            if broker.broker_id != self._broker_id
        }
        if not topics or not others:
            return
        reports = await loads_of(list(others.values()), self._connect)
        loads = {report.broker_id: report.load for report in reports}
        busy = await busy_topics(topics, self._clock, self._limits.window_s)
        allowed = await self._placement.allowed(
            (topic.name for topic in topics), leaving=self._broker_id if draining else ""
        )

        async def move(topic: Topic) -> None:
            if topic.closing or draining != self._membership.draining:
                return
            targets = [broker_id for broker_id in loads if broker_id in allowed[topic.name]]
            self.moving += 1
            try:
                if not topic.needs_owner:
                    await self._unload(topic)
                elif targets:
                    target = min(targets, key=loads.__getitem__)
                    loads[target] += max(busy.get(topic, 0.0), MIN_TOPIC_LOAD)
                    await self._hand_offs.move(topic, others[target])
            except MagnetarError as error:
                _log.warning("%s was not moved to another broker: %s", topic.name, error)
            finally:
                self.moving -= 1
                self._on_moved()

        await self._staggered(move, sorted(topics, key=lambda topic: -busy.get(topic, 0.0)))

    async def _staggered(
        self, move: Callable[[Topic], Coroutine[None, None, None]], topics: list[Topic]
    ) -> None:
        """Start the moves one by one, waiting briefly for each to finish before starting the next.

        A move pauses publishing to its topic, and concurrent moves make these pauses longer. The
        wait is shorter when there are many topics, so that all moves start within the broker's
        shutdown time limit.
        """
        head_start_s = min(HEAD_START_S, STARTING_SHARE * self._limits.stop_s / len(topics))
        slots = asyncio.Semaphore(self._limits.max_concurrent_moves)
        async with asyncio.TaskGroup() as group:
            for topic in topics:
                await slots.acquire()
                task = group.create_task(move(topic))
                task.add_done_callback(lambda _: slots.release())
                await asyncio.wait([task], timeout=head_start_s)
