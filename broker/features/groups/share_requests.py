"""The requests of share groups: their records, their coordinators and their start offsets."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from broker.access.context import acting_as
from broker.access.rules import CONSUME, Resource
from broker.api.requests import SYSTEM, Principal
from broker.cluster.owner_calls import call_owners
from broker.features.context import RequestContext
from broker.features.groups.api import GroupError, Problem
from broker.features.groups.coordinator import topic_of
from broker.features.groups.feature import Groups
from broker.features.groups.share_members import ShareMembers
from broker.topic.state.cursor import Cursor
from broker.topic.state.subscription_name import check_name
from broker.topic.topic import Topic
from magnetar.concurrency.together import all_done
from magnetar.errors import InvalidArgument, TopicNotFound
from magnetar.topic import TopicName
from metadata import paths
from metadata.brokers import BrokerRegistration
from metadata.share_groups import (
    CONCURRENT_READS,
    NO_TOPIC,
    Change,
    ShareGroupRecord,
    ShareGroupRepository,
)
from metadata.store import MetadataStore
from tenants.acl_index import ALTER_CONFIGS, DELETE, DESCRIBE, READ
from tenants.record_cache import RecordCache

MAX_CACHED_RECORDS: Final = 10_000

_CHANGES: Final = {DELETE: "groups.delete", READ: "groups.reset"}
"""The admin operation that a request is, by the ACL that it names. Members name none."""


class SharePosition(NamedTuple):
    """A share group's position in a partition. The default means that it has none."""

    start_offset: int = -1
    """The first offset that is not acknowledged."""
    backlog_messages: int = -1


SendPosition = Callable[[BrokerRegistration, str, str, int | None], Awaitable[SharePosition]]
"""Calls `ShareRequests.position_here` at another broker."""


class ShareRequests:
    """Serves share groups. A group needs the same rights as a consumer group of its name.

    A `namespace` is a `Resource` with a tenant and a namespace.
    """

    def __init__(self, context: RequestContext, store: MetadataStore, send: SendPosition) -> None:
        self._context = context
        self._leaders = context.leaders
        self._send = send
        self._records = ShareGroupRepository(store)
        self._cache: RecordCache[ShareGroupRecord] = RecordCache(MAX_CACHED_RECORDS)

    def stop(self) -> None:
        """Cancel the watches on the cached records."""
        self._cache.stop()

    async def authorize(
        self, principal: Principal, namespace: Resource, group: str, acl_operation: str = ""
    ) -> None:
        """Check a request for a group. Raises GroupError if it cannot name a subscription."""
        self._context.membership.check_serving()
        resource = namespace.with_group(group).requiring(acl_operation)
        operation = "policies.set" if acl_operation == ALTER_CONFIGS else CONSUME
        await self._context.access.check(principal, operation, resource)
        if change := _CHANGES.get(acl_operation):
            await self._context.access.check_not_refused(principal, change, resource)
        with suppress(InvalidArgument):
            if check_name("a group's name", group):
                return
        raise GroupError(Problem.INVALID_NAME)

    # --- records, for requests that are authorized

    async def record(
        self, namespace: Resource, group: str, *, may_be_stale: bool = False
    ) -> ShareGroupRecord:
        """Return a group's record. A stale one may miss a change that was made a moment ago."""
        key = namespace.tenant, namespace.namespace, group
        if may_be_stale:
            found = await self._cached(namespace, paths.share_group(*key))
            return found if found.name else replace(found, name=group)
        return await self._records.get(*key)

    async def _cached(self, namespace: Resource, path: str) -> ShareGroupRecord:
        read = partial(self._records.get_at, namespace.tenant, namespace.namespace, path)
        return await self._cache.get(path, read, partial(self._records.watch_at, path))

    async def existing(self, namespace: Resource) -> list[ShareGroupRecord]:
        """Return the records of a namespace's share groups. They may be stale."""
        remaining = iter(await self._records.paths(namespace.tenant, namespace.namespace))
        found = []

        async def read() -> None:
            for path in remaining:
                if (record := await self._cached(namespace, path)).exists:
                    found.append(record)

        await all_done(read() for _ in range(CONCURRENT_READS))
        return found

    async def change(self, namespace: Resource, group: str, change: Change) -> ShareGroupRecord:
        """Apply `change` to a group's record, and return the new record.

        Raises TopicNotFound if the namespace does not exist.
        """
        await self._context.resolver.resolve(_coordinator_topic(namespace, group))
        key = namespace.tenant, namespace.namespace, group
        try:
            return await self._records.change(*key, change)
        finally:
            self._cache.invalidate(paths.share_group(*key))

    async def change_topics(
        self, namespace: Resource, group: str, added: Mapping[str, int], removed: Collection[str]
    ) -> None:
        """Change the topics in a group's record. `added` has the creation time of each."""

        def change(record: ShareGroupRecord) -> ShareGroupRecord:
            kept = {name: one for name, one in record.topics.items() if name not in removed}
            kept |= {x: one for x, one in added.items() if one != NO_TOPIC or x not in kept}
            return replace(record, exists=record.exists or bool(added), topics=kept)

        await self.change(namespace, group, change)

    async def with_configs(self, namespace: Resource) -> list[str]:
        """Return the names of the groups that have configs of their own."""
        records = await self._records.list(namespace.tenant, namespace.namespace)
        return [one.name for one in records if one.configs]

    async def is_share_group(self, namespace: Resource, group: str) -> bool:
        return (await self.record(namespace, group)).exists

    # --- coordinators

    async def members(
        self, principal: Principal, namespace: Resource, group: str, acl_operation: str = ""
    ) -> ShareMembers:
        """Authorize a request, and return the share groups' members at this group's coordinator.

        This broker must be the coordinator. Raises GroupError if a consumer group has the name.
        """
        await self.authorize(principal, namespace, group, acl_operation)
        topic = await self._leaders.open_hidden(_coordinator_topic(namespace, group))
        topic.touch()
        groups = topic.features.open(Groups)
        is_taken = groups.open_coordinator().exists(group)
        if is_taken and not await self.is_share_group(namespace, group):
            raise GroupError(Problem.NOT_SHARED)
        return groups.share_members

    async def list_groups(self, principal: Principal, namespace: Resource) -> dict[str, int]:
        """Count the members of the groups that are coordinated here and may be described."""
        found = {}
        for record in await self._records.list(namespace.tenant, namespace.namespace):
            resource = namespace.with_group(record.name).requiring(DESCRIBE)
            name = await self._leaders.coordinator_topic(_coordinator_topic(namespace, record.name))
            if (
                record.exists
                and await self._leaders.is_here(name)
                and await self._context.access.allows(principal, CONSUME, resource)
            ):
                topic = self._context.locator.registry.get(name.full)
                groups = None if topic is None else topic.features.get(Groups)
                members = groups.share_members.group(record.name).members if groups else ()
                found[record.name] = len(members)
        return found

    # --- partitions

    async def partition(self, name: TopicName) -> Topic:
        """Load a partition here, for a request that is authorized. Raises NotOwner."""
        return await self._leaders.open(name)

    async def position(self, name: TopicName, group: str, offset: int | None) -> SharePosition:
        """Call `position_here` at a partition's leader, for a request that is authorized."""
        found = SharePosition()

        async def call(leader: BrokerRegistration, _topics: list[str]) -> None:
            nonlocal found
            is_here = leader.broker_id == self._context.settings.broker_id
            position = self.position_here if is_here else partial(self._send, leader)
            found = await position(name.full, group, offset)

        with acting_as(SYSTEM):
            if failures := await call_owners(self._leaders, [name.full], call):
                raise failures[name.full]
        return found

    async def position_here(self, topic: str, group: str, offset: int | None) -> SharePosition:
        """Return a group's position, after durably moving it to `offset` if that is given.

        An offset outside the partition counts as its start or its end.
        """
        try:
            partition = await self._leaders.open(TopicName.parse(topic))
        except TopicNotFound:
            return SharePosition()
        start = await partition.open_fetcher().start_offset()
        subscription, log = partition.state.subscriptions.get(group), partition.log
        if subscription is None or subscription.deleted:
            return SharePosition()
        if offset is not None:
            await subscription.positioning.seek_ordinal(min(max(offset, start), log.end_ordinal))
        # The subscription passes deleted records only at a member's next fetch.
        cursor = Cursor(max(subscription.cursor.floor, log.offsets.start), log.gaps)
        cursor.add_chunks(subscription.cursor.chunks())
        behind = log.messages_between(cursor.floor, log.end_ordinal)
        return SharePosition(cursor.floor, max(behind - cursor.acknowledged_above_floor, 0))


async def needs_compacted(topic: Topic, group: str) -> bool:
    """Return whether a group must read the compacted run, because the log lacks its backlog."""
    subscription = topic.state.subscriptions.get(group)
    if topic.log.compacted_run is None or subscription is None:
        return topic.log.compacted_run is not None
    first = await topic.log.first_stored_ordinal() or 0
    if subscription.consumers:
        return subscription.reads_compacted
    return subscription.cursor.floor < first


def _coordinator_topic(namespace: Resource, group: str) -> TopicName:
    return TopicName(True, namespace.tenant, namespace.namespace, topic_of(group))
