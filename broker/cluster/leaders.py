"""Names the leader of a partition for Kafka's clients and for transactions, without loading it.

The leader is the partition's live owner, or else the broker that would become its owner. This only
routes clients: a wrong answer makes them ask again. The records are cached and watched.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from broker.api.requests import TopicDescription
from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.cluster.ownership.ownership import preferred
from broker.cluster.ownership.placement import Placement
from broker.cluster.topic_locator import TopicLocator
from broker.topic.topic import Topic
from magnetar.errors import NotOwner, ResourceExists, TopicNotFound
from magnetar.topic import TopicName
from metadata.brokers import KAFKA, BrokerDirectory, BrokerRegistration
from metadata.levels import common_level
from metadata.topics import Owner, TopicRecord
from tenants.record_cache import RecordCache

MAX_CACHED_RECORDS: Final = 200_000


class _Summary(NamedTuple):
    exists: bool = False
    partitions: int = 0
    created_ms: int = 0
    owner: Owner | None = None


class Leaders:
    """Checks no permissions. Every method may raise MetadataError or NotServing."""

    def __init__(
        self,
        locator: TopicLocator,
        catalog: TopicCatalog,
        directory: BrokerDirectory,
        placement: Placement,
    ) -> None:
        self._locator = locator
        self._catalog = catalog
        self._directory = directory
        self._placement = placement
        self._records: RecordCache[_Summary] = RecordCache(MAX_CACHED_RECORDS)

    def stop(self) -> None:
        self._records.stop()

    async def describe(self, name: TopicName) -> TopicDescription:
        """Describe a plain or partitioned topic. Raises TopicNotFound."""
        found = await self._cached(name)
        if not found.exists:
            found = await self._read(name)  # it may have been created a moment ago
        if not found.exists:
            raise TopicNotFound(f"{name.full} does not exist")
        return TopicDescription(name, found.partitions, found.created_ms)

    async def creation_times(self, topic: TopicDescription, index: int) -> tuple[int, ...]:
        """Return the times that a valid commit for a partition may have, the best one first.

        A partition is created on first use, and again if a resize has removed it in between.
        """
        with suppress(TopicNotFound):
            return (await self.describe(topic.partition(index))).created_ms, topic.created_ms
        return (topic.created_ms,)

    async def coordinator_topic(self, name: TopicName) -> TopicName:
        """Return the log of an internal topic, which another client may have made partitioned."""
        return name.with_partition(0) if (await self._cached(name)).partitions else name

    async def leader_of(self, name: TopicName) -> BrokerRegistration | None:
        """Return the leader of a partition or plain topic, which need not exist."""
        if self._locator.registry.get(name.full) is not None:
            return self._locator.membership.me()
        if (owner := (await self._cached(name)).owner) is not None:
            alive = self._directory.get(owner.broker_id)
            if alive is not None and alive.incarnation == owner.incarnation:
                return alive
        allowed = await self._placement.brokers_for(name.full)
        serving = tuple(one for one in allowed if KAFKA in one.more_addresses)
        return preferred(name.full, serving or allowed, common_level(self._directory.all()))

    async def is_here(self, name: TopicName) -> bool:
        leader = await self.leader_of(name)
        return leader is not None and leader.broker_id == self._locator.membership.me().broker_id

    async def open(self, name: TopicName) -> Topic:
        """Return a partition or plain topic, loading it if necessary.

        Raises NotOwner unless this broker is its leader, or TopicNotFound.
        """
        if not await self.is_here(name):
            raise NotOwner(f"this broker is not the leader of {name.full}; refresh the metadata")
        return await self._locator.open(name, must_exist=True)

    async def open_hidden(self, name: TopicName) -> Topic:
        """Open the topic of a coordinator, creating it if necessary."""
        try:
            return await self.open(await self.coordinator_topic(name))
        except TopicNotFound:
            with suppress(ResourceExists):
                await self._catalog.create_topic(name)
            return await self.open(name)

    async def _cached(self, name: TopicName) -> _Summary:
        watch = partial(self._catalog.watch_topic, name)
        return await self._records.get(name.full, partial(self._read, name), watch)

    async def _read(self, name: TopicName) -> _Summary:
        try:
            record = await self._catalog.existing(name)
        except TopicNotFound:
            return _Summary()
        if isinstance(record, TopicRecord):
            return _Summary(True, 0, record.created_ms, record.owner)
        return _Summary(not record.deleting, record.partitions, record.created_ms)
