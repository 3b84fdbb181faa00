"""Connects the components of load balancing, and serves calls from brokers and operators."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.cluster.balance.arrivals import Arrivals
from broker.cluster.balance.eviction import Eviction
from broker.cluster.balance.hand_off import HandOffs
from broker.cluster.balance.leader import BalanceLeader
from broker.cluster.balance.load import BusyMeter, report
from broker.cluster.balance.peer import Connect, Peer
from broker.cluster.ownership.claims import Claims
from broker.cluster.ownership.membership import Membership
from broker.cluster.ownership.placement import Placement
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BrokerSettings
from magnetar.admin.values import BrokerLoad
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError, NotOwner, ResourceInUse, ResourceNotFound
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory, BrokerRegistration, hand_off_targets

LEAVING_PASSES: Final = 2
"""The number of attempts to hand off topics to other brokers before this broker stops.

The second attempt retries the topics that a target broker refused. It also moves any topics that
this broker received during the first attempt.
"""

_log = logging.getLogger(__name__)


class Balancer:
    """Runs load balancing on one broker, and serves the `Peer` calls of other brokers."""

    def __init__(
        self,
        membership: Membership,
        directory: BrokerDirectory,
        placement: Placement,
        registry: TopicRegistry,
        arrivals: Arrivals,
        claims: Claims,
        connect: Connect,
        take_over: Callable[[Sequence[str], str], Awaitable[list[str]]],
        clock: Clock,
        busy_s: Callable[[], float],
        settings: BrokerSettings,
    ) -> None:
        self._membership = membership
        self._directory = directory
        self._registry = registry
        self._claims = claims
        self._connect = connect
        self._take_over = take_over
        self._clock = clock
        self._broker_id = me = settings.broker_id
        self._limits = limits = settings.limits.balance
        self.arrivals = arrivals
        self.hand_offs = HandOffs(registry, connect, clock, limits)
        self._busy = BusyMeter(busy_s, clock, limits.window_s / 2)
        self.leader = BalanceLeader(
            broker_id=me,
            directory=directory,
            placement=placement,
            connect=self._peer,
            clock=clock,
            limits=limits,
            has_resizable=lambda: any(x.policies.auto_resize_partitions for x in registry.all()),
        )
        self._eviction = Eviction(
            broker_id=me,
            membership=membership,
            directory=directory,
            placement=placement,
            hand_offs=self.hand_offs,
            unload=claims.unload,
            on_moved=registry.departures.wake,
            connect=connect,
            clock=clock,
            limits=limits,
        )
        self._evict_now = asyncio.Event()
        self._loops: list[asyncio.Task[None]] = []

    def start(self) -> None:
        with acting_as(SYSTEM):
            self._loops = [
                asyncio.create_task(self.leader.run(), name="leader"),
                asyncio.create_task(self._evict_forever(), name="eviction"),
            ]

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """The tasks to cancel when the broker stops."""
        return [*self._loops, *self.arrivals.tasks.values(), *self.hand_offs.tasks.values()]

    async def leave(self) -> None:
        """Hand the topics in use to other brokers before this broker stops.

        The setting `balance.stop_s` limits how long this takes.
        """
        for task in self._loops:
            task.cancel()
        if not self._limits.stop_s or not self._has_successor():
            return
        try:
            async with asyncio.timeout(self._limits.stop_s):
                await self._membership.set_draining(True)
                for _ in range(LEAVING_PASSES):
                    with acting_as(SYSTEM):
                        await self._eviction.evict(
                            topic for topic in self._registry.all() if topic.needs_owner
                        )
        except TimeoutError:
            _log.warning(
                "not all topics were handed over within %g s (setting balance.stop_s); closing the"
                " rest",
                self._limits.stop_s,
            )
        except MagnetarError as error:
            _log.warning("closing the topics without a hand-off: %s", error)

    def peer(self, broker_id: str) -> Peer:
        """Return the `Peer` for a broker id.

        Raises ResourceNotFound if no live broker has the id.
        """
        return self if broker_id == self._broker_id else self._connect(self._named(broker_id))

    # --- Peer

    async def load(self) -> BrokerLoad:
        topics = self._registry.all()
        return await report(
            self._broker_id, topics, self._busy.measure(), self._clock, self._limits
        )

    async def expect(self, topic: str) -> None:
        self._check_takes_topics()
        await self.arrivals.expect(topic)

    async def take_over(self, topics: Sequence[str], owner_address: str) -> list[str]:
        self._check_takes_topics()
        return await self._take_over(topics, owner_address)

    def _check_takes_topics(self) -> None:
        self._membership.me()
        if self._membership.draining:
            raise ResourceInUse(f"{self._broker_id} is draining and takes no topics")

    async def hand_off(self, topic: str, target_id: str) -> None:
        loaded = self._registry.get(topic)
        if loaded is None or loaded.memory is not None:
            raise NotOwner(f"{topic} is not a persistent topic that {self._broker_id} owns")
        if target_id != self._broker_id:
            await self.hand_offs.move(loaded, self._named(target_id))

    async def drain(self, draining: bool) -> int:
        """Start or stop draining this broker, and return the number of topics that it still has.

        While draining, the call waits briefly for the topics to move away. Callers can therefore
        poll in a loop without sleeping.
        """
        if draining and not await self._wait_for_successor():
            raise ResourceInUse(
                f"cannot drain: no other broker can take the topics of {self._broker_id}; first"
                " start another broker, or upgrade or resume an existing one"
            )
        await self._membership.set_draining(draining)
        self._evict_now.set()
        self._registry.departures.wake()  # claims count only while this broker is draining
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.call_timeout_s / 2):
                while draining and self._topics_left():
                    await self._registry.departures.wait()
        return self._topics_left()

    def _topics_left(self) -> int:
        claimed = len(self._claims.names) if self._membership.draining else 0
        return max(len(self._registry), self._eviction.moving, claimed)

    def _peer(self, broker: BrokerRegistration) -> Peer:
        return self.peer(broker.broker_id)

    def _named(self, broker_id: str) -> BrokerRegistration:
        broker = self._directory.get(BrokerId(broker_id))
        if broker is None:
            alive = ", ".join(other.broker_id for other in self._directory.all())
            raise ResourceNotFound(
                f"no live broker has the id {broker_id!r}; the live brokers are: {alive}"
            )
        return broker

    def _has_successor(self) -> bool:
        targets = hand_off_targets(self._directory.all())
        return any(target.broker_id != self._broker_id for target in targets)

    async def _wait_for_successor(self) -> bool:
        """Return whether there is one. The cached list may lack a broker that has just resumed."""
        changed = Waiters()
        stop_watching = self._directory.on_change(changed.wake)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limits.call_timeout_s / 4):
                    while not self._has_successor():
                        await changed.wait()
        finally:
            stop_watching()
        return self._has_successor()

    async def _evict_forever(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limits.interval_s):
                    await self._evict_now.wait()
            self._evict_now.clear()
            self._busy.measure()
            try:
                await self._eviction.evict(self._registry.all())
                if self._membership.draining:
                    await self._claims.release_unloaded()
            except MagnetarError as error:
                _log.warning("moving topics to other brokers was postponed: %s", error)
            except Exception:
                _log.exception("moving topics to other brokers failed")
