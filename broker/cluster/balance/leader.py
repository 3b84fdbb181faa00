"""The leader is the elected broker that collects all brokers' loads, and moves and resizes topics.

A topic's owner makes each move itself, by compare-and-set, and a resize names the size that it
replaces. It is therefore safe for two brokers to act as the leader at once, although they may cause
needless moves. No other work waits for the leader.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from broker.cluster.balance.decision import Allowed, History, Move, decide
from broker.cluster.balance.peer import Connect, loads_of
from broker.cluster.balance.resize_decision import (
    Resize,
    Trend,
    decide_resizes,
    topics_of,
)
from broker.cluster.ownership.placement import Placement
from broker.settings import BalanceLimits
from magnetar.admin.values import BrokerLoad
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory, BrokerRegistration, hand_off_targets, leader_of

MEASURED_TOPICS_PER_S: Final = 5_000
"""The maximum number of topics per second whose load a broker has to measure.

To stay below this rate, the leader asks for load reports less often when there are many topics.
"""
HEAD_START_S: Final = 0.25
"""How long a move runs before the next one starts beside it.

Producers pause least if moves do not compete. But on an overloaded broker a move takes seconds,
because each of its steps waits behind the traffic.
"""

EXAMINED_PARTITIONS_PER_S: Final = 1_000
"""With many reported partitions, the leader decides about resizes less often."""
MAX_RESIZE_PAUSE_S: Final = 10.0

_log = logging.getLogger(__name__)


class BalanceLeader:
    """Balances the cluster's load. It runs on every broker, but acts only on the elected leader."""

    def __init__(
        self,
        *,
        broker_id: str,
        directory: BrokerDirectory,
        placement: Placement,
        connect: Connect,
        clock: Clock,
        limits: BalanceLimits,
        has_resizable: Callable[[], bool],
    ) -> None:
        self._broker_id = broker_id
        self._directory = directory
        self._placement = placement
        self._connect = connect
        self._clock = clock
        self._limits = limits
        self._history = History()
        self._max_topics = 0
        self._has_resizable = has_resizable
        self._trends: dict[str, Trend] = {}
        self._resizes_due_s = 0.0
        self.resize: Callable[[Resize], Awaitable[None]] | None = None
        """Makes a resize. The administration sets it."""

    @property
    def elected(self) -> bool:
        leader = leader_of(self._directory.all())
        return leader is not None and leader.broker_id == self._broker_id

    async def run(self) -> None:
        """Balance periodically until cancelled."""
        while self._limits.moves_per_minute or self.resize is not None:
            await self._clock.sleep(
                max(self._limits.interval_s, self._max_topics / MEASURED_TOPICS_PER_S)
            )
            try:
                await self.balance()
            except Exception:
                _log.exception("balancing failed")

    async def collect(self) -> list[BrokerLoad]:
        """Return the loads of the brokers that respond."""
        return await loads_of(self._directory.all(), self._connect)

    async def allowed(self, topics: Iterable[str]) -> Allowed:
        """Return the brokers to which each topic may be moved."""
        targets = {one.broker_id for one in hand_off_targets(self._directory.all())}
        allowed = await self._placement.allowed(topics)
        shared = {brokers: brokers & targets for brokers in set(allowed.values())}
        return {topic: shared[brokers] for topic, brokers in allowed.items()}

    async def balance(self) -> None:
        """Collect the brokers' loads, and move or resize the topics that need it."""
        brokers = self._directory.all()
        has_work = self.elected and (len(brokers) > 1 or self._has_resizable())
        loads = await self.collect() if has_work else []
        self._max_topics = max((one.topics for one in loads), default=0)
        if not has_work:
            self._trends = {}
        if len(loads) != len(brokers):
            # The partitions of a broker that does not respond would seem idle, but may be busy.
            self._trends = {
                topic: replace(one, quiet_since_s=None, quiet_peak=0.0)
                for topic, one in self._trends.items()
            }
        elif await self._resize_topics(loads):
            return  # the loads are outdated
        if self._limits.moves_per_minute:
            await self._move_topics(loads, hand_off_targets(brokers))

    async def _resize_topics(self, loads: Sequence[BrokerLoad]) -> bool:
        """Return whether load has gone to other brokers."""
        now_s = self._clock.monotonic_s()
        if self.resize is None or now_s < self._resizes_due_s:
            return False
        count = sum(1 for load in loads for one in load.partitions if one.max_partitions)
        self._resizes_due_s = now_s + min(count // EXAMINED_PARTITIONS_PER_S, MAX_RESIZE_PAUSE_S)
        topics = topics_of(loads, self._limits) if count else []
        allowed = await self.allowed(one.topic for one in topics if one.highest)
        resizes, self._trends = decide_resizes(
            topics, loads, allowed, self._trends, now_s, self._limits
        )
        has_moved_load = False
        for resize in resizes:
            try:
                await self.resize(resize)
                has_moved_load |= bool(resize.targets)
            except MagnetarError as error:
                _log.debug("%s was not resized: %s", resize.topic, error)
        return has_moved_load

    async def _move_topics(
        self, loads: Sequence[BrokerLoad], brokers: Sequence[BrokerRegistration]
    ) -> None:
        targets = {one.broker_id for one in brokers}
        loads = [one for one in loads if one.broker_id in targets]
        allowed = await self._placement.allowed(
            topic.topic for one in loads for topic in one.movable
        )
        moves, self._history = decide(
            loads, allowed, self._history, self._clock.monotonic_s(), self._limits
        )
        await self._make_moves(moves, brokers)

    async def _make_moves(
        self, moves: Sequence[Move], brokers: Sequence[BrokerRegistration]
    ) -> None:
        by_id = {str(broker.broker_id): broker for broker in brokers}
        permits = asyncio.Semaphore(self._limits.max_concurrent_moves)

        async def make(move: Move) -> None:
            try:
                await self._connect(by_id[move.source]).hand_off(move.topic, move.target)
            except MagnetarError as error:
                _log.info("%s was not moved from %s to %s: %s", *move, error)
            finally:
                permits.release()

        async with asyncio.TaskGroup() as group:
            for move in moves:
                await permits.acquire()
                if hand_off_targets(self._directory.all()) != brokers:
                    return  # the set of brokers has changed since the plan was made
                task = group.create_task(make(move), name=f"move of {move.topic}")
                await asyncio.wait([task], timeout=HEAD_START_S)
