"""Finds the owner of a topic, and opens the topic if this broker is or can become the owner.

    topic name ─▶ TopicCatalog ─▶ Ownership ─┬─ here ─▶ TopicRegistry ─▶ Topic
                                             └─ elsewhere ─▶ the owner's address, or NotOwner

This module checks no permissions. `Broker` does that before it calls the locator.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from broker.api.requests import LookupResult, found_here
from broker.cluster.balance.arrivals import Arrivals
from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.cluster.catalog.topic_deletion import TopicDeletion
from broker.cluster.ownership.membership import Membership
from broker.cluster.ownership.memory_topics import MemoryTopics
from broker.cluster.ownership.ownership import (
    HERE,
    MAX_DELEGATED_TOPICS,
    OwnerDecision,
    Ownership,
    Verdict,
)
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.topic.topic import Topic
from ledger.log_positions import UNKNOWN_ENTRIES
from magnetar.concurrency.together import for_each
from magnetar.errors import InvalidArgument, NotOwner, TopicNotFound
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from metadata.partitioned_topics import AnyTopicRecord, PartitionedTopicRecord
from metadata.topics import TopicRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicLocator:
    """Resolves a topic name to an open topic, or to the broker that owns the topic.

    If a method's `create` argument is true, a missing topic is created, provided that its namespace
    allows creation. If `must_exist` is also true, only a missing partition of an existing topic is
    created. A missing topic that is not created raises TopicNotFound.
    """

    membership: Membership
    catalog: TopicCatalog
    ownership: Ownership
    registry: TopicRegistry
    memory_topics: MemoryTopics
    deletion: TopicDeletion
    arrivals: Arrivals

    async def lookup(
        self,
        name: TopicName,
        unreachable_address: str,
        *,
        create: bool,
        must_exist: bool,
        load: bool,
        wait: bool = True,
        port: str = "",
    ) -> LookupResult:
        """Return the broker that serves the topic. `Broker.lookup` describes the arguments.

        If the topic needs an owner, brokers that serve the protocol `port` are preferred.
        """
        if not name.persistent:
            return await self.memory_topics.lookup(name, unreachable_address, create=create)
        address = self.membership.address
        if self.registry.get(name.full) is not None:
            return found_here(address, name.full)
        if load and self.registry.is_loading(name.full):
            return await self._load_here(name, HERE, wait=wait)
        record = await self._record(name, create, must_exist)
        if isinstance(record, PartitionedTopicRecord):
            return LookupResult(
                str(address), name.full, partitions=record.partitions, layout=record.layout
            )
        decision = await self.ownership.for_lookup(
            name.full, record.owner, unreachable_address, port=port
        )
        if decision.verdict is Verdict.HERE:
            if load or decision.former is not None:
                return await self._load_here(name, _for_load(decision, record), wait=wait)
            return found_here(address, name.full)
        assert decision.broker is not None
        relay = decision.verdict is Verdict.RELAY
        return LookupResult(
            str(decision.broker.address), name.full, relay, loading=decision.loading
        )

    async def _load_here(
        self, name: TopicName, decision: OwnerDecision, *, wait: bool
    ) -> LookupResult:
        found = found_here(self.membership.address, name.full)
        if wait or self.registry.get(name.full) is not None:
            await self.registry.obtain(name.full, decision)
            return found
        self.registry.start_loading(name.full, decision)
        return replace(found, loading=True)

    async def take_over_all(self, topics: Sequence[str], owner_address: str) -> list[str]:
        """Call `take_over` for many topics at once, and return those that this broker takes."""
        taken: list[str] = []

        async def take_over(topic: str) -> None:
            with suppress(NotOwner, TopicNotFound):
                await self.take_over(topic, owner_address)
                taken.append(topic)

        await for_each(take_over, topics, MAX_DELEGATED_TOPICS)
        return taken

    async def take_over(self, topic: str, owner_address: str) -> None:
        """Start to take a topic over from its owner, if this broker cannot reach that one either.

        Raises NotOwner if this broker does not take the topic.
        """
        name = TopicName.parse(topic)
        self.membership.check_serving()
        if name.persistent and not self._has(name):
            record = await self._unpartitioned_record(name, create=False, must_exist=True)
            decision = await self.ownership.for_lookup(
                name.full, record.owner, owner_address, delegated=True
            )
            if decision.verdict is Verdict.HERE and not self._has(name):
                self.registry.start_loading(name.full, _for_load(decision, record))
        if not self._has(name):
            raise NotOwner(f"this broker does not take {name.full} over from {owner_address}")

    def _has(self, name: TopicName) -> bool:
        return self.registry.get(name.full) is not None or self.registry.is_loading(name.full)

    async def owner_address(self, name: TopicName) -> Address | None:
        """Return the address of the topic's owner, or None if this broker should serve it."""
        if not name.persistent:
            return await self.memory_topics.owner_address(name)
        if self.registry.get(name.full) is not None or self.registry.is_loading(name.full):
            return None
        record = await self._unpartitioned_record(name, create=True, must_exist=False)
        decision = await self.ownership.for_opening(record.owner)
        return None if decision.broker is None else decision.broker.address

    async def open(
        self, name: TopicName, *, create: bool = True, must_exist: bool = False
    ) -> Topic:
        """Return the topic, loading it if necessary.

        Raises NotOwner if another broker serves the topic, or InvalidArgument if the topic is
        partitioned.
        """
        found = self.registry.get(name.full)
        if found is not None and await self.memory_topics.keep_or_drop(found):
            return found
        if not name.persistent:
            return await self.memory_topics.topic(name, create=create and not must_exist)
        if name.full in self.arrivals.tasks or self.registry.is_loading(name.full):
            return await self.registry.obtain(name.full)  # loading checks the record anyway
        record = await self._unpartitioned_record(name, create, must_exist)
        decision = await self.ownership.for_opening(record.owner)
        if decision.broker is not None:
            raise NotOwner(f"{name.full} is served by {decision.broker.address}; look it up again")
        return await self.registry.obtain(name.full, _for_load(decision, record))

    async def open_named(self, topic: str, *, create: bool = True) -> Topic:
        """Parse the name and open the topic. Raises NotServing unless the broker is serving."""
        name = TopicName.parse(topic)
        self.membership.check_serving()
        return await self.open(name, create=create)

    async def _unpartitioned_record(
        self, name: TopicName, create: bool, must_exist: bool
    ) -> TopicRecord:
        record = await self._record(name, create, must_exist)
        if isinstance(record, PartitionedTopicRecord):
            raise InvalidArgument(
                f"cannot open the topic as a whole: {name.full} is partitioned; open its partitions"
                f" {name.with_partition(0).local} to"
                f" {name.with_partition(record.partitions - 1).local}"
            )
        return record

    async def _record(self, name: TopicName, create: bool, must_exist: bool) -> AnyTopicRecord:
        """Return the topic's metadata record. If `create` is true, create a missing topic.

        If an earlier topic with the same name is only partly deleted, its deletion is finished
        before the new topic is created.
        """
        await self.registry.until_handed_over(name.full)
        if not create:
            return await self.catalog.existing(name)
        record = await self.catalog.obtain(name, must_exist=must_exist)
        while isinstance(record, TopicRecord) and record.deleting:
            if must_exist:
                raise TopicNotFound(f"{name.full} is being deleted")
            await self.registry.until_closed(name.full)
            decision = await self.ownership.for_opening(record.owner)
            if decision.broker is not None:
                return record  # the client is sent to the broker that is deleting the topic
            await self.deletion.finish(name.full)
            record = await self.catalog.obtain(name)
        return record


def _for_load(decision: OwnerDecision, record: TopicRecord) -> OwnerDecision:
    was_written = bool(record.ledgers) and record.ledgers[-1].entries == UNKNOWN_ENTRIES
    return replace(decision, expects_appends=was_written or record.owner is None)
