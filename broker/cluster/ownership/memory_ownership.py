"""Assigns non-persistent topics to live brokers by rendezvous hashing.

Ownership is not stored: all brokers compute the same owner from the list of live brokers. An
unresponsive broker is left out of the list for a while, so that its topics move before its session
expires. Two brokers may then briefly serve the same topic. This can lose messages, which is
acceptable for non-persistent topics.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from broker.api.internal_topics import is_temporary_at
from broker.cluster.ownership.ownership import Probe, ProbeResult, preferred
from broker.cluster.ownership.placement import Placement
from broker.settings import BrokerLimits
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerRegistration


class Brokers(Protocol):
    """This broker's view of the live brokers."""

    def all(self) -> tuple[BrokerRegistration, ...]: ...


@dataclass(frozen=True, slots=True)
class MemoryTopicPlace:
    """Where a non-persistent topic is served. `broker` is its owner, or None for this broker.

    `relay` is true if the client cannot reach the owner. This broker must then forward the client's
    streams to the owner.
    """

    broker: BrokerRegistration | None
    relay: bool = False


HERE = MemoryTopicPlace(None)


@dataclass(slots=True)
class _Probed:
    """The result of the last check of whether a broker responds.

    The result no longer applies once the broker registers again.
    """

    alive: bool
    at_s: float


class MemoryOwnership:
    """Decides which broker serves a non-persistent topic. It does not load topics."""

    def __init__(
        self,
        me: Callable[[], BrokerRegistration],
        brokers: Brokers,
        placement: Placement,
        probe: Probe,
        clock: Clock,
        limits: BrokerLimits,
    ) -> None:
        self._me = me
        self._brokers = brokers
        self._placement = placement
        self._probe = probe
        self._clock = clock
        self._limits = limits
        self._probed: dict[str, _Probed] = {}
        self._probing = asyncio.Lock()

    def known(self, topic: str) -> BrokerRegistration | None:
        """Return the topic's owner without probing any broker. None means this broker."""
        me = self._me()
        # The directory's copy says whether this broker is draining.
        me = next((one for one in self._brokers.all() if one.incarnation == me.incarnation), me)
        candidates = (
            me,
            *(
                one
                for one in self._brokers.all()
                if one.broker_id != me.broker_id and not self._presumed_dead(one)
            ),
        )
        if keepers := [one for one in candidates if is_temporary_at(topic, one.incarnation)]:
            return None if keepers[0] is me else keepers[0]
        found = preferred(topic, self._placement.narrow(topic, candidates))
        return None if found is None or found is me else found

    async def for_lookup(self, topic: str, unreachable_address: str) -> MemoryTopicPlace:
        """Decide where a client that looks up the topic should go.

        `unreachable_address` is an address to which the client failed to connect, or "".
        """
        await self._placement.refresh(topic)
        while (target := self.known(topic)) is not None:
            if str(target.address) != unreachable_address and not self._is_doubtful(target):
                return MemoryTopicPlace(target)
            if await self._responds(target):
                return MemoryTopicPlace(target, relay=str(target.address) == unreachable_address)
        return HERE

    async def for_opening(self, topic: str) -> BrokerRegistration | None:
        """Return the owner of a non-persistent topic that a client is opening on this broker.

        None means this broker. Before another broker is returned, it must respond to a probe. The
        probe is needed because the client may have come here after finding that the other broker is
        down.
        """
        await self._placement.refresh(topic)
        while (target := self.known(topic)) is not None:
            if await self._responds(target):
                return target
        return None

    async def still_mine(self, topic: str) -> bool:
        """Return whether this broker still owns the non-persistent topic.

        For example, this broker may have stood in for an unresponsive broker, and loses the topic
        when that broker responds again.
        """
        await self._placement.refresh(topic)
        while (target := self.known(topic)) is not None:
            if not self._is_doubtful(target) or await self._responds(target):
                return False
        return True

    def forget_gone(self) -> None:
        """Forget the probe results of brokers that have left the cluster."""
        present = {one.incarnation for one in self._brokers.all()}
        for incarnation in [one for one in self._probed if one not in present]:
            del self._probed[incarnation]

    def _presumed_dead(self, broker: BrokerRegistration) -> bool:
        probed = self._probed.get(broker.incarnation)
        if probed is None or probed.alive:
            return False
        passed_over_s = max(self._limits.presumed_dead_s, self._limits.probe_interval_s)
        return self._clock.monotonic_s() - probed.at_s < passed_over_s

    def _is_doubtful(self, broker: BrokerRegistration) -> bool:
        """Return whether the broker failed its last probe."""
        probed = self._probed.get(broker.incarnation)
        return probed is not None and not probed.alive

    async def _responds(self, broker: BrokerRegistration) -> bool:
        """Return whether the broker responds, reusing a recent probe result if there is one."""
        async with self._probing:
            probed = self._probed.get(broker.incarnation)
            if probed is not None and (
                self._clock.monotonic_s() - probed.at_s < self._limits.probe_interval_s
            ):
                return probed.alive
            result = await self._probe.probe(broker.address, self._limits.probe_timeout_s)
            alive = result is ProbeResult.ALIVE
            self._probed[broker.incarnation] = _Probed(alive, self._clock.monotonic_s())
            return alive
