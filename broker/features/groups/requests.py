"""The requests of clients that find leaders, read by offset and form consumer groups."""

from contextlib import suppress

from broker.access.rules import CONSUME, LOOKUP, Resource
from broker.api.internal_topics import GROUP_TOPICS, is_offsets_topic
from broker.api.requests import Principal, TopicDescription
from broker.api.topic_pattern import TopicPattern
from broker.features.context import RequestContext
from broker.features.groups.api import AssignedDescription, GroupDescription
from broker.features.groups.coordinator import Coordinator, topic_of
from broker.features.groups.feature import Groups
from broker.topic.fetching.fetcher import Fetcher
from broker.topic.publishing.strict_producers import StrictProducer, describe_producers
from magnetar.errors import NotOwner, TopicNotFound
from magnetar.topic import TopicName
from metadata.brokers import BrokerRegistration
from metadata.topics import TopicRecord
from serverlib.in_turns import in_turns
from tenants.acl_index import DELETE, DESCRIBE, READ


class OffsetRequests:
    """Authorizes these requests. They create no topic, and raise the same errors as `Broker`.

    A `namespace` is a `Resource` with a tenant and a namespace. A group needs an ACL, or the grant
    to consume in its whole namespace, with the group's name as the subscription.
    """

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._leaders = context.leaders
        self._access = context.access

    def check_serving(self) -> None:
        """Raise NotServing unless this broker has joined the cluster."""
        self._context.membership.check_serving()

    async def _authorize(self, principal: Principal, operation: str, resource: Resource) -> None:
        self.check_serving()
        await self._access.check(principal, operation, resource)
        await self._context.internal_topics.check(operation, resource)

    # --- topics

    async def list_topics(
        self, principal: Principal, namespace: Resource, pattern: str = ""
    ) -> list[TopicName]:
        """Return the persistent topics of a namespace that the caller may look up.

        `pattern` must match the names within the namespace. An invalid one raises InvalidArgument.
        The only internal topic in the result is `__consumer_offsets`, as in Kafka.
        """
        await self._authorize(principal, "cluster.get", Resource())
        wanted = TopicPattern(pattern) if pattern else None
        found = await self._context.catalog.cached_partitions(namespace.tenant, namespace.namespace)
        internal = await self._context.internal_topics.among(found)
        return [
            name
            async for name in in_turns(map(TopicName.parse, sorted(found)))
            if (name.full not in internal or is_offsets_topic(name))
            and (wanted is None or wanted.matches(name.local))
            and await self._access.allows(principal, LOOKUP, Resource.of(name))
        ]

    async def describe(self, principal: Principal, name: TopicName) -> TopicDescription:
        """Return a topic's partitions and creation time, without loading it."""
        await self._authorize(principal, LOOKUP, Resource.of(name))
        return await self._leaders.describe(name)

    async def leader_of(
        self, topic: TopicDescription, index: int, since_s: float | None = None
    ) -> BrokerRegistration | None:
        """Return the leader of a partition of a topic that `describe` has returned.

        `since_s` is when the client asked. A leader that has died before then is not named.
        """
        return await self._leaders.leader_of(topic.partition(index), since_s=since_s)

    async def creation_times(self, topic: TopicDescription, index: int) -> tuple[int, ...]:
        """Return the valid values of `Commit.topic_created_ms`. A new commit gets the first."""
        return await self._leaders.creation_times(topic, index)

    async def fetcher(
        self, principal: Principal, name: TopicName, acl_operation: str = ""
    ) -> Fetcher:
        """Load a partition here. A caller that keeps the result must authorize each later use."""
        await self._authorize(principal, CONSUME, Resource.of(name).requiring(acl_operation))
        return (await self._leaders.open(name)).open_fetcher()

    async def delete_before(self, principal: Principal, name: TopicName, offset: int | None) -> int:
        """Durably move a partition's start offset, by default to its end, and return it."""
        await self._authorize(principal, "topics.truncate", Resource.of(name))
        topic = await self._leaders.open(name)
        start = await topic.open_fetcher().delete_before(offset)
        await topic.subscribing.withdraw_deleted()
        return start

    async def producers(
        self, principal: Principal, name: TopicName, index: int, name_prefix: str
    ) -> list[StrictProducer]:
        """Describe the idempotent producers of a partition, whose leader must be this broker."""
        await self._authorize(principal, LOOKUP, Resource.of(name).requiring(READ))
        topic = await self._leaders.open((await self._leaders.describe(name)).partition(index))
        found = await describe_producers(topic.log, topic.state.sources, name_prefix)
        topic.refuse_if_closing()
        return found

    async def size_bytes(self, topic: TopicDescription, index: int) -> int:
        """Return the size of one copy of a partition on the bookies.

        The partition is loaded only if its last owner did not record the size. Raises NotOwner
        unless it is led here.
        """
        name = topic.partition(index)
        if not await self._leaders.is_here(name):
            raise NotOwner(f"this broker is not the leader of {name.full}")
        if self._context.locator.registry.get(name.full) is None:
            try:
                record = await self._context.catalog.existing(name)
            except TopicNotFound:  # a partition is created on first use
                return 0
            if not isinstance(record, TopicRecord) or not (record.owner or record.ledgers):
                return 0
            if (state := record.unloaded) is not None:
                return state.size_bytes - state.store_only_bytes + _compacted_bytes(record)
        log = (await self._leaders.open(name)).log.managed
        return log.size_bytes - log.record.store_only_bytes + _compacted_bytes(log.record)

    # --- consumer groups

    async def find_coordinator(
        self, principal: Principal, namespace: Resource, group: str
    ) -> BrokerRegistration | None:
        """Return the broker that coordinates a group, or None if no broker can now."""
        await self._authorize(principal, CONSUME, namespace.with_group(group).requiring(DESCRIBE))
        name = await self._leaders.coordinator_topic(_topic(namespace, topic_of(group)))
        return await self._leaders.current_leader_of(name)

    async def coordinator(
        self, principal: Principal, namespace: Resource, group: str, acl_operation: str = ""
    ) -> Coordinator:
        """Return a group's coordinator, for one request that concerns only that group."""
        await self._authorize(
            principal, CONSUME, namespace.with_group(group).requiring(acl_operation)
        )
        if acl_operation == DELETE:
            await self._access.check_not_refused(
                principal, "groups.delete", namespace.with_group(group)
            )
        topic = await self._leaders.open_hidden(_topic(namespace, topic_of(group)))
        return topic.features.open(Groups).open_coordinator()

    async def list_groups(
        self, principal: Principal, namespace: Resource
    ) -> list[GroupDescription | AssignedDescription]:
        """Return the groups that this broker coordinates and that the caller may describe."""
        await self._authorize(principal, "cluster.get", Resource())
        found: list[GroupDescription | AssignedDescription] = []
        for local in GROUP_TOPICS:
            with suppress(TopicNotFound):
                name = await self._leaders.coordinator_topic(_topic(namespace, local))
                if await self._leaders.is_here(name):
                    groups = (await self._leaders.open(name)).features.open(Groups)
                    found += groups.open_coordinator().describe_all()
        return [
            one
            for one in found
            if await self._access.allows(
                principal, CONSUME, namespace.with_group(one.group).requiring(DESCRIBE)
            )
        ]


def _topic(namespace: Resource, local: str) -> TopicName:
    return TopicName(True, namespace.tenant, namespace.namespace, local)


def _compacted_bytes(record: TopicRecord) -> int:
    return 0 if record.compaction.run is None else record.compaction.run.size_bytes
