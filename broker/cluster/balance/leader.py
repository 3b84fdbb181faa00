"""The leader is the elected broker that collects all brokers' loads and proposes topic moves.

The leader writes no metadata: a topic's owner makes each move itself, by compare-and-set. It is
therefore safe for two brokers to act as the leader at once, although they may cause needless moves.
No other work waits for the leader.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

from broker.cluster.balance.decision import History, Move, decide
from broker.cluster.balance.peer import Connect, loads_of
from broker.cluster.ownership.placement import Placement
from broker.settings import BalanceLimits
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

_log = logging.getLogger(__name__)


class Leader:
    """Balances the cluster's load. It runs on every broker, but acts only on the elected leader."""

    def __init__(
        self,
        broker_id: str,
        directory: BrokerDirectory,
        placement: Placement,
        connect: Connect,
        clock: Clock,
        limits: BalanceLimits,
    ) -> None:
        self._broker_id = broker_id
        self._directory = directory
        self._placement = placement
        self._connect = connect
        self._clock = clock
        self._limits = limits
        self._history = History()
        self._max_topics = 0

    @property
    def elected(self) -> bool:
        leader = leader_of(self._directory.all())
        return leader is not None and leader.broker_id == self._broker_id

    async def run(self) -> None:
        """Balance periodically until cancelled."""
        while self._limits.moves_per_minute:
            await self._clock.sleep(
                max(self._limits.interval_s, self._max_topics / MEASURED_TOPICS_PER_S)
            )
            try:
                await self.balance()
            except Exception:
                _log.exception("balancing failed")

    async def balance(self) -> None:
        """Collect the brokers' loads, and move topics if the loads are too uneven."""
        brokers = hand_off_targets(self._directory.all())
        loads = await loads_of(brokers, self._connect) if self.elected and len(brokers) > 1 else []
        self._max_topics = max((one.topics for one in loads), default=0)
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
