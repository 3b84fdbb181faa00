"""Looks up, creates and drops a broker's non-persistent topics.

    lookup ─▶ MemoryOwnership ─ here ─▶ TopicRegistry ─▶ a Topic over a MemoryLog

Messages, subscriptions and sequence ids live in this broker's memory, except for the messages that
a queue has spilled. They are lost when the topic moves, when it is no longer used, when its
namespace is deleted, or when the broker stops.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random

from broker.api.internal_topics import is_temporary_at
from broker.api.requests import LookupResult, found_here
from broker.cluster.ownership.memory_ownership import MemoryOwnership
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BrokerLimits
from broker.topic.log.memory_log import MemoryLog
from broker.topic.log.tail_cache import TailCache
from broker.topic.log.topic_log import TopicLog
from broker.topic.memory.budget import BrokerMemory
from broker.topic.publishing.host import TopicCounters
from broker.topic.retention.memory_keeper import MemoryBudget, MemoryKeeper
from broker.topic.topic import Topic
from ledger.managed_log import LogPolicy
from ledger.spill_store import SpillStore
from magnetar.errors import MetadataError, NotOwner, TopicNotFound
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address
from magnetar.topic import TopicName, is_reply_topic
from metadata.brokers import BrokerRegistration
from metadata.topics import Owner
from tenants.policies import TopicPolicies
from tenants.resolver import PolicyResolver

ID_SHIFT = 20
"""A non-persistent topic's first segment id is its load time in ms, shifted left by this many bits.

This keeps message ids from repeating when the topic is loaded again.
"""

MakeTopic = Callable[[str, TopicLog, TopicPolicies], Topic]


class MemoryTopics:
    """The non-persistent topics of one broker.

    The function `make` creates the `Topic` object for a log.
    """

    def __init__(
        self,
        me: Callable[[], BrokerRegistration],
        ownership: MemoryOwnership,
        registry: TopicRegistry,
        resolver: PolicyResolver,
        clock: Clock,
        random: Random,
        limits: BrokerLimits,
        counters: TopicCounters,
        make: MakeTopic,
        spill_store: SpillStore,
        broker_memory: BrokerMemory,
    ) -> None:
        self._me = me
        self._ownership = ownership
        self._registry = registry
        self._resolver = resolver
        self._clock = clock
        self._random = random
        self._limits = limits
        self._cache = TailCache(limits.memory_tail_bytes)
        self._counters = counters
        self._make = make
        self._broker_memory = broker_memory
        self.budget = MemoryBudget(limits.memory_bytes, spill_store, clock)

    async def lookup(
        self, name: TopicName, unreachable_address: str, *, create: bool
    ) -> LookupResult:
        """Find the topic's owner, and load the topic if this broker is the owner.

        Raises TopicNotFound if the topic does not exist and may not be created.
        """
        place = await self._ownership.for_lookup(name.full, unreachable_address)
        if place.broker is not None:
            return LookupResult(str(place.broker.address), name.full, place.relay)
        await self._obtain(name, create)
        return found_here(self._me().address, name.full)

    async def owner(self, name: TopicName) -> BrokerRegistration | None:
        """Return the topic's owner, or None if this broker is the owner."""
        return await self._ownership.for_opening(name.full)

    async def owner_address(self, name: TopicName) -> Address | None:
        """Return the address of the topic's owner, or None if this broker is the owner."""
        target = await self.owner(name)
        return None if target is None else target.address

    async def topic(self, name: TopicName, *, create: bool = True) -> Topic:
        """Return the topic, loading it if necessary.

        Raises NotOwner if another broker serves it, or TopicNotFound if it does not exist and may
        not be created.
        """
        target = await self._ownership.for_opening(name.full)
        if target is not None:
            raise NotOwner(f"{name.full} is served by {target.address}; look it up again")
        return await self._obtain(name, create)

    async def _obtain(self, name: TopicName, create: bool) -> Topic:
        found = self._registry.get(name.full)
        if found is not None and await self.keep_or_drop(found):
            return found
        if not create:
            raise TopicNotFound(
                f"{name.full} does not exist; a non-persistent topic exists only while it is in use"
            )
        return await self._registry.obtain(name.full)

    async def load(
        self, name: TopicName, log_policy: Callable[[TopicPolicies], LogPolicy]
    ) -> Topic:
        """Create an empty non-persistent topic.

        Raises TopicNotFound if automatic topic creation is off. Clients' reply topics are exempt:
        their names are not known in advance, so nobody could create them beforehand.
        """
        me = self._me()
        created_ms = await self._resolver.namespace_created_ms(name.tenant, name.namespace)
        policies = await self._resolver.resolve(name)
        is_queue = is_temporary_at(name.full, me.incarnation)
        if not (policies.auto_create_topics or is_queue or is_reply_topic(name)):
            raise TopicNotFound(
                f"{name.full} does not exist, and its namespace does not create topics"
                " automatically"
            )
        now_ms = self._clock.wall_ms()
        keeper = MemoryKeeper(
            name.tenant, self.budget, self._counters, self._limits.memory_topic_bytes
        )
        keeper.namespace_created_ms, keeper.keeps_unacknowledged = created_ms, is_queue
        memory = MemoryLog(
            name=name.full,
            owner=Owner(me.broker_id, me.incarnation, now_ms),
            first_ledger_id=LedgerId((now_ms << ID_SHIFT) + self._random.getrandbits(ID_SHIFT - 1)),
            segment_bytes=min(
                self._limits.memory_segment_bytes, self._limits.memory_topic_bytes // 4
            ),
            clock=self._clock,
            policy=log_policy(policies),
            on_segment=keeper.segment_began,
            added=partial(self.budget.added, keeper),
        )
        log = TopicLog(memory, self._cache, self._broker_memory, self._clock)
        topic = self._make(name.full, log, policies)
        keeper.keep(topic, log, memory)
        topic.memory = keeper
        try:
            await topic.load()
            if self._me() is not me:
                raise NotOwner(f"this broker no longer owns {name.full}; look the topic up again")
        except BaseException:
            topic.abandon()
            raise
        return topic

    def count_in_namespace(self, name: TopicName) -> int:
        """Return how many non-persistent topics of `name`'s namespace are loaded here."""
        prefix = name.full.removesuffix(name.local)
        return sum(topic.name.startswith(prefix) for topic in self._registry.all())

    def brokers_changed(self) -> None:
        """Discard the non-persistent topics that now belong to other brokers."""
        self._ownership.forget_gone()
        for topic in self._registry.all():
            if topic.memory is not None and self._ownership.known(topic.name) is not None:
                topic.abandon()

    async def keep_or_drop(self, topic: Topic) -> bool:
        """Discard a non-persistent topic if its namespace was deleted. Return whether the topic was
        kept.

        The topic is discarded even if the namespace has since been created again. A persistent
        topic is always kept.
        """
        if topic.memory is None:
            return True
        name = TopicName.parse(topic.name)
        with suppress(MetadataError):  # the topic works without the metadata
            now = await self._resolver.namespace_created_ms(name.tenant, name.namespace)
            if now is None or now != topic.memory.namespace_created_ms:
                topic.abandon()
        return not topic.closing

    async def keep_or_leave(self, topic: Topic) -> bool:
        """Discard a non-persistent topic if it now belongs to another broker. Return whether it was
        kept.
        """
        if await self._ownership.still_mine(topic.name):
            return True
        topic.abandon()
        return False
