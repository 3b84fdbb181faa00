"""Names the leader of a partition for Kafka's clients and for transactions, without loading it.

It puts the cache of the metadata in front of `Ownership`. The leader is the partition's owner, or
the broker that would become its owner if it has none or if the owner refuses connections. That
broker takes the partition over when a request arrives. A wrong answer only makes clients ask again.
"""

from collections.abc import Iterable
from contextlib import suppress

from broker.api.requests import TopicDescription
from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.cluster.ownership.cached_topics import CachedTopics, TopicSummary
from broker.cluster.ownership.ownership import ProbeResult
from broker.cluster.topic_locator import TopicLocator
from broker.topic.topic import Topic
from ledger.load_admission import CONCURRENT_LOADS
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError, NotOwner, ResourceExists, TopicNotFound
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.brokers import KAFKA, BrokerDirectory, BrokerRegistration
from metadata.topics import TopicRecord


class Leaders:
    """Names and opens leaders. It checks no permissions, and raises MetadataError or NotServing."""

    def __init__(
        self,
        locator: TopicLocator,
        catalog: TopicCatalog,
        cached: CachedTopics,
        directory: BrokerDirectory,
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._locator = locator
        self._ownership = locator.ownership
        self._catalog = catalog
        self._directory = directory
        self._topics = cached

    async def describe(self, name: TopicName) -> TopicDescription:
        """Describe a plain or partitioned topic. Raises TopicNotFound."""
        found = await self._cached(name)
        if found.exists:
            return TopicDescription(name, found.partitions, found.created_ms)
        record = await self._catalog.existing(name)  # it may have been created a moment ago
        if record.deleting:
            raise TopicNotFound(f"{name.full} does not exist")
        partitions = 0 if isinstance(record, TopicRecord) else record.partitions
        return TopicDescription(name, partitions, record.created_ms)

    async def exists(self, name: TopicName) -> bool:
        """Return whether a topic exists. One that was created a moment ago may be missed."""
        return (await self._cached(name)).exists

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

    async def leader_of(
        self, name: TopicName, *, probe: bool = True, since_s: float | None = None
    ) -> BrokerRegistration | None:
        """Return the leader of a partition or plain topic, which need not exist.

        Kafka's clients cannot report a dead leader, so by default another broker is probed before
        it is named. A caller that uses `report_unreachable` can turn that off. For `since_s`, see
        `Ownership.refuses_connections`.
        """
        registry, ownership = self._locator.registry, self._ownership
        if registry.get(name.full) is not None or registry.is_loading(name.full):
            return self._locator.membership.me()
        if not name.persistent:  # it has no record
            return await self._locator.memory_topics.owner(name) or self._locator.membership.me()
        owner = ownership.registration_of((await self._cached(name)).owner)
        leader = first = owner or await ownership.next_owner(name.full, KAFKA)
        dead: list[str] = []
        while leader is not None:
            if self._is_me(leader) or not await ownership.refuses_connections(
                leader, probe=probe, since_s=since_s
            ):
                return leader
            dead.append(leader.broker_id)
            leader = await ownership.next_owner(name.full, KAFKA, dead)
        return first

    async def current_leader_of(self, name: TopicName) -> BrokerRegistration | None:
        """Return the leader for a client that may have lost it a moment ago."""
        return await self.leader_of(name, since_s=self._clock.monotonic_s())

    async def report_unreachable(
        self, leader: BrokerRegistration, topics: Iterable[str]
    ) -> dict[str, BrokerRegistration]:
        """Probe a leader that did not respond, and return the topics that now have another one.

        A leader keeps its topics if it responds to the probe, or has stayed registered for too long
        to be dead. This method raises no error.
        """
        moved: dict[str, BrokerRegistration] = {}
        if self._is_me(leader):
            return moved
        result = await self._ownership.probe(leader)
        if result is ProbeResult.ALIVE or self._ownership.is_alive_but_unreachable(leader):
            return moved
        remaining = iter(topics)

        async def work() -> None:
            for topic in remaining:
                with suppress(MagnetarError):
                    found = await self._successor(TopicName.parse(topic), leader, result)
                    if found is not None and found.incarnation != leader.incarnation:
                        moved[topic] = found

        await all_done(work() for _ in range(CONCURRENT_LOADS))
        return moved

    async def _successor(
        self, name: TopicName, leader: BrokerRegistration, result: ProbeResult
    ) -> BrokerRegistration | None:
        if result is ProbeResult.REFUSED:
            return await self.leader_of(name, probe=False)
        # Silence alone does not make another broker take a topic, so it must be asked to.
        found = await self._locator.lookup(
            name, str(leader.address), create=True, must_exist=True, load=True, port=KAFKA
        )
        if found.here:
            return self._locator.membership.me()
        return next(
            (x for x in self._directory.all() if str(x.address) == found.owner_address), None
        )

    async def is_here(self, name: TopicName) -> bool:
        """Return whether this broker is the leader."""
        leader = await self.leader_of(name)
        return leader is not None and self._is_me(leader)

    def _is_me(self, broker: BrokerRegistration) -> bool:
        return broker.broker_id == self._locator.membership.me().broker_id

    async def open(self, name: TopicName) -> Topic:
        """Return a partition or plain topic, loading it or taking it over if necessary.

        Raises NotOwner unless this broker is its leader, or TopicNotFound.
        """
        if (leader := await self.current_leader_of(name)) is None or not self._is_me(leader):
            raise NotOwner(f"this broker is not the leader of {name.full}; refresh the metadata")
        if self._locator.registry.get(name.full) is None:
            owner = self._ownership.registration_of((await self._cached(name)).owner)
            if owner is not None and not self._is_me(owner):
                await self._locator.take_over(name.full, str(owner.address))
        return await self._locator.open(name, must_exist=True)

    async def open_hidden(self, name: TopicName) -> Topic:
        """Open the topic of a coordinator, creating it if necessary."""
        try:
            return await self.open(await self.coordinator_topic(name))
        except TopicNotFound:
            with suppress(ResourceExists):
                await self._catalog.create_topic(name)
            return await self.open(name)

    async def _cached(self, name: TopicName) -> TopicSummary:
        return await self._topics.summary(name.full)
