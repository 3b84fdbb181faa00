"""The new owner's side of moving a topic between brokers: prefetches the data, then loads the
topic.

The new owner watches the topic's metadata record to learn when it has become the owner. It
therefore loads the topic even if the old owner dies right after updating the record. The topic is
loaded without waiting for a client, so that its delayed messages are delivered on time.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BalanceLimits
from ledger.driver import LedgerStore
from ledger.quorum import Quorums
from ledger.topic_record import Grant
from ledger.warm_start import WarmStart
from magnetar.errors import InvalidArgument, MagnetarError, NotFound, ResourceInUse
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.topics import TopicRepository
from tenants.kafka_replicas import effective_ack_quorum
from tenants.resolver import PolicyResolver

KEPT_S: Final = 30.0
"""How long the data prefetched for an incoming topic is kept if the topic is not handed over."""
RETRY_S: Final = 1.0

_log = logging.getLogger(__name__)


class Arrivals:
    """The topics that other brokers are about to hand to this broker. Each has at most one task."""

    def __init__(
        self,
        broker_id: str,
        topics: TopicRepository,
        ledgers: LedgerStore,
        registry: TopicRegistry,
        resolver: PolicyResolver,
        clock: Clock,
        limits: BalanceLimits,
    ) -> None:
        self._broker_id = broker_id
        self._topics = topics
        self._ledgers = ledgers
        self._registry = registry
        self._resolver = resolver
        self._clock = clock
        self._limits = limits
        self._warm: dict[str, WarmStart] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}

    async def expect(self, name: str) -> None:
        """Prepare to take over a topic, and load the topic once its record names this broker as the
        owner.

        Raises an error if the topic's data cannot be prefetched, for example because the bookies
        are unreachable. The error tells the old owner that this broker refuses the topic.
        """
        self._registry.check_capacity()
        if self._registry.get(name) is not None or self._registry.is_busy_with(name):
            raise ResourceInUse(
                f"{self._broker_id} is already serving, loading or closing {name}; try again"
            )
        # A load in the meantime takes the placeholder, and may use up the epoch.
        self._warm[name] = placeholder = WarmStart()
        try:
            grant, warm = await self._prepare(name)
        finally:
            untouched = self.take_warm_start(name) is placeholder
        if untouched:
            self._warm[name] = warm
        if name in self.tasks:
            self.tasks[name].cancel()
        self.tasks[name] = asyncio.create_task(
            self._receive(name, grant), name=f"arrival of {name}"
        )

    def take_warm_start(self, name: str) -> WarmStart | None:
        """Remove and return the data that was prefetched for loading the topic, if any.

        Every load of the topic must call this, so that a later load cannot use outdated data.
        """
        return self._warm.pop(name, None)

    async def _prepare(self, name: str) -> tuple[Grant, WarmStart]:
        policies = await self._resolver.resolve(TopicName.parse(name))
        quorums = Quorums(
            policies.ensemble_size, policies.write_quorum, effective_ack_quorum(policies)
        )
        record, version = await self._topics.get(name)
        grant = Grant(record.owner.epoch + 1 if record.owner else 1, record, version)
        warm = WarmStart(grant)
        with suppress(TimeoutError):  # the rest is done when the topic is loaded
            async with asyncio.timeout(self._limits.call_timeout_s / 2):
                await warm.prepare(record, self._ledgers, quorums)
        return grant, warm

    async def _receive(self, name: str, grant: Grant) -> None:
        former, changed = grant.record.owner, asyncio.Event()

        def on_change() -> None:
            grant.changes += 1
            changed.set()

        stop_watching = self._topics.watch(name, on_change)
        expiry = asyncio.get_running_loop().call_later(KEPT_S, self.take_warm_start, name)
        try:
            while True:
                changed.clear()
                try:
                    record = await grant.refresh(self._topics)
                    owner = None if record.deleting else record.owner
                    if owner == former:
                        await changed.wait()
                        continue
                    if owner is not None and owner.broker_id == self._broker_id:
                        await self._registry.obtain(name)
                    return
                except NotFound, InvalidArgument:
                    return  # deleted, or a partitioned topic has its name now
                except MagnetarError as error:
                    _log.info("%s is not loaded yet, trying again: %s", name, error)
                    await self._clock.sleep(RETRY_S)
        finally:
            stop_watching()
            expiry.cancel()
            if self.tasks.get(name) is asyncio.current_task():
                del self.tasks[name]
                self.take_warm_start(name)
