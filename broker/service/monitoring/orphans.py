"""Has the topics of a broker that died loaded again, because only an owner has their figures.

A topic stores its figures when it is unloaded, so a crash affects only those that were loaded.
"""

import asyncio
import logging
from typing import Final

from broker.cluster.ownership.ownership import Ownership
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.cluster.ownership.topic_scanner import MAX_POSTPONED_S, Visit
from broker.service.monitoring.inventory import InventoryTopic, TopicInventory
from broker.settings import BrokerLimits
from magnetar.errors import MagnetarError
from serverlib.background_work import BackgroundWork
from serverlib.throttle import Throttle

LOAD_WAIT_S: Final = 5.0
"""How long one topic holds up the others. Its load goes on."""
TAKEOVER_S: Final = 60.0
"""How long after a change of the brokers a topic that is loading may have had no figures before."""
RETRY_INTERVALS: Final = 5
"""The number of intervals after which a failed load is repeated."""

_log = logging.getLogger(__name__)


class Orphans:
    """The topics of this broker's inventory that have neither stored figures nor a live owner."""

    def __init__(
        self,
        inventory: TopicInventory,
        registry: TopicRegistry,
        ownership: Ownership,
        background: BackgroundWork,
        limits: BrokerLimits,
    ) -> None:
        self._inventory = inventory
        self._registry = registry
        self._ownership = ownership
        self._background = background
        self._clock = background.clock
        self._interval_s = limits.orphan_scan_interval_s
        self._loads = Throttle(self._clock, limits.topic_scan_loads_per_second)
        self._retry_at_s: dict[str, float] = {}
        """The topics whose load has not succeeded. Their records may name a live owner."""
        self.load: Visit | None = None
        """Loads a topic where a client would. `broker.service.administration` sets it."""

    def names(self) -> list[str]:
        return [one.name for one in self._inventory.without_figures() if self._is_orphan(one)]

    def are_missing(self) -> bool:
        """Return whether sums over all brokers lack topics that this broker knows about."""
        is_recent = self._clock.monotonic_s() - self._inventory.brokers_changed_s < TAKEOVER_S
        if is_recent and (self._registry.busy_names() or self._registry.recent_failures()):
            return True
        return self._inventory.is_catching_up or bool(self.names())

    def _is_orphan(self, topic: InventoryTopic) -> bool:
        return topic.name in self._retry_at_s or not self._ownership.registration_of(topic.owner)

    async def run(self) -> None:
        """Load the orphans until cancelled."""
        while True:
            await self._clock.sleep(self._interval_s)
            try:
                await self.load_all()
            except Exception:
                _log.exception("loading the topics of a broker that died failed")

    async def load_all(self) -> None:
        """Load one after the other, behind those that clients need. Failed ones come last."""
        names, before = self.names(), self._retry_at_s
        self._retry_at_s = {name: before[name] for name in names if name in before}
        for name in sorted(names, key=lambda name: before.get(name, 0.0)):
            if self._retry_at_s.get(name, 0.0) <= self._clock.monotonic_s():
                await self._background.wait_for_loads(max_wait_s=MAX_POSTPONED_S)
                await self._load(name)

    async def _load(self, name: str) -> None:
        topic = self._inventory.get(name)
        if self.load is None or topic is None or topic.unloaded or not self._is_orphan(topic):
            return
        self._retry_at_s[name] = self._clock.monotonic_s() + RETRY_INTERVALS * self._interval_s
        try:
            async with asyncio.timeout(LOAD_WAIT_S):
                await self.load(name)
        except (MagnetarError, TimeoutError) as error:
            _log.info("%s was not loaded for its figures; trying again later: %r", name, error)
        else:
            del self._retry_at_s[name]
        await self._loads.spend(1)
