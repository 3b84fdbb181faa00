"""The topic operations that use only the metadata store, and so can run on any broker."""

import asyncio
import builtins
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import batched

from broker.access.control import TopicFilter
from broker.cluster.catalog.internal_topic_rules import InternalTopicRules
from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.service.administration.limits import MAX_CONCURRENT_PARTITIONS
from broker.service.administration.topics.listing import check_page, page_of, split_namespace
from magnetar.admin.topic_values import TopicInfo, TopicPage, TopicSummary
from magnetar.errors import NotFound, NotSupported, ResourceNotFound, TopicNotFound
from magnetar.topic import TopicName
from metadata.backups import running_backup
from metadata.brokers import BrokerDirectory
from metadata.deletion_marks import DeletionMarks
from metadata.partitioned_topics import PartitionedTopicRecord, PartitionedTopicRepository
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository
from metadata.topics import TopicRecord
from tenants.errors import NamespaceNotFound
from tenants.properties import PropertyChanges, changed_properties
from tenants.topic_settings import delete_topic_settings


class AdministeredCatalog:
    """Creates, lists and describes topics without loading them."""

    def __init__(
        self,
        store: MetadataStore,
        catalog: TopicCatalog,
        internal: InternalTopicRules,
        brokers: BrokerDirectory,
    ) -> None:
        self._namespaces = NamespaceRepository(store)
        self._store = store
        self._marks = DeletionMarks(store)
        self._catalog = catalog
        self.internal = internal
        self._brokers = brokers

    async def partitions_of(self, name: TopicName) -> int:
        """Return the number of partitions, or 0 for a non-partitioned topic.

        Raises TopicNotFound.
        """
        return await self._catalog.partitions_of(name)

    async def running_backup(self) -> str:
        """Return the id of the backup for which deletions wait, if there is one."""
        return await running_backup(self._store)

    async def is_resized(self, name: TopicName) -> bool:
        return await self._catalog.is_resized(name)

    async def created_ms(self, name: TopicName) -> int:
        """Return the topic's creation time. Raises TopicNotFound."""
        return (await self._catalog.existing(name)).created_ms

    async def existing_among(self, topics: Sequence[str]) -> builtins.list[str]:
        """Return the topics that exist, in the given order."""
        found = []
        for some in batched(topics, MAX_CONCURRENT_PARTITIONS, strict=False):
            records = await asyncio.gather(*map(self._catalog.find, map(TopicName.parse, some)))
            found += [name for name, record in zip(some, records, strict=True) if record]
        return found

    async def create(
        self, topic: str, partitions: int = 0, properties: Mapping[str, str] | None = None
    ) -> TopicInfo:
        name = _persistent(topic)
        checked = dict(changed_properties((), properties or {}, "topic"))
        try:
            await self._catalog.create_topic(name, partitions, checked)
        except NamespaceNotFound as error:
            raise ResourceNotFound(str(error)) from None
        return await self.get(topic)

    async def grow(self, topic: str, partitions: int) -> TopicInfo:
        await self._catalog.grow_topic(_persistent(topic), partitions)
        return await self.get(topic)

    async def set_properties_if_partitioned(self, topic: str, changes: PropertyChanges) -> bool:
        """Return False for a topic without partitions, whose record only its owner may write."""
        name = _persistent(topic)
        if isinstance(await self._catalog.existing(name), TopicRecord):
            return False
        try:
            await PartitionedTopicRepository(self._store).change(
                name.full,
                lambda record: replace(
                    record, properties=changed_properties(record.properties, changes, "topic")
                ),
            )
        except NotFound:
            raise TopicNotFound(f"{name.full} was deleted during the request") from None
        return True

    async def close_partitions(self, name: TopicName) -> None:
        """Mark a partitioned topic as being deleted, so that no more partitions are created."""
        await self._catalog.close_partitions(name)

    async def is_deleting_or_gone(self, name: TopicName) -> bool:
        """Return whether the partitioned topic is being deleted or is already gone."""
        return await self._catalog.is_deleting_or_gone(name)

    async def forget(self, name: TopicName) -> None:
        """Delete a topic's settings and its metadata record. Call this after deleting its
        partitions.

        Raises TopicNotFound if the topic is already gone, or if a new topic has taken its name.
        """
        if await self._catalog.is_deleting_or_gone(name):
            await self._marks.mark(name.full, 0)
        await delete_topic_settings(
            self._store, name, lambda: self._catalog.is_deleting_or_gone(name)
        )
        await self._catalog.forget_topic(name)

    async def get(self, topic: str) -> TopicInfo:
        name = _persistent(topic)
        record = await self._catalog.existing(name)
        properties = dict(record.properties)
        if isinstance(record, PartitionedTopicRecord):
            terminated = await self._all_terminated(name, record.partitions)
            layout = record.current_layout
            return TopicInfo(
                name.full,
                layout.partitions,
                record.created_ms,
                terminated,
                properties=properties,
                draining_partitions=record.partitions - layout.partitions,
                layout_epoch=layout.epoch,
            )
        return TopicInfo(
            name.full,
            0,
            record.created_ms,
            record.terminated,
            self._living_owner(record),
            properties,
        )

    async def _all_terminated(self, name: TopicName, partitions: int) -> bool:
        for index in range(partitions):
            try:
                record = await self._catalog.existing(name.with_partition(index))
            except TopicNotFound:  # a partition gets its record when it is first used
                return False
            if not (isinstance(record, TopicRecord) and record.terminated):
                return False
        return True

    def _living_owner(self, record: TopicRecord) -> str:
        owner = record.owner
        alive = None if owner is None else self._brokers.get(owner.broker_id)
        if owner is None or alive is None or alive.incarnation != owner.incarnation:
            return ""
        return owner.broker_id

    async def list(
        self,
        namespace: str,
        pattern: str = "",
        *,
        page_size: int = 0,
        page: str = "",
        include_internal: bool = False,
        is_visible: TopicFilter | None = None,
    ) -> TopicPage:
        """Return one page of the namespace's persistent topics.

        `page` is the last topic name of the previous page.
        """
        tenant, name = split_namespace(namespace)
        check_page(pattern, page_size)
        try:
            await self._namespaces.get(tenant, name)
        except NotFound:
            raise ResourceNotFound(f"namespace {namespace} does not exist") from None
        found = await self._catalog.list_topics(tenant, name)
        internal = await self.internal.among(one.name for one in found)
        return page_of(
            [
                TopicSummary(one.name, one.partitions, one.name in internal)
                for one in found
                if include_internal or one.name not in internal
            ],
            namespace,
            pattern,
            page_size,
            page,
            is_visible,
        )


def _persistent(topic: str) -> TopicName:
    name = TopicName.parse(topic)
    if not name.persistent:
        raise NotSupported(
            f"cannot create or change {name.full} with an admin call: the topic is not persistent"
        )
    return name
