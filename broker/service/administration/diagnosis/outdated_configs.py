"""Finds the topics whose Kafka configs an older release stored without setting their policies."""

import asyncio
from contextlib import suppress
from itertools import batched
from typing import Final

from broker.access.context import require_principal
from broker.access.rules import STATS, Resource
from broker.service.administration.diagnosis import suspended_expiry
from broker.service.broker import Broker
from broker.service.doctor.topic_rules import outdated_configs
from magnetar.admin.inspection_values import Finding
from magnetar.errors import NotFound, ResourceNotFound
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, PolicyRepository, TenantRepository
from metadata.topics import TopicRepository
from tenants.kafka_cleanup import missing_policies

READS_AT_ONCE: Final = 32


class OutdatedConfigs:
    """Reads policies and topic records, and loads no topic. Methods raise MetadataError."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._store = store

    async def add_all(self, found: list[Finding]) -> None:
        """Append the findings that the caller may see: of such topics, and of suspended expiry."""
        broker = self._broker
        found += filter(None, [await suspended_expiry.of_cluster(broker)])
        for tenant in await TenantRepository(self._store).list():
            for namespace in await NamespaceRepository(self._store).list(tenant):
                if finding := await suspended_expiry.of_namespace(broker, tenant, namespace):
                    found.append(finding)
                names = await PolicyRepository(self._store).topics(tenant, namespace)
                for some_names in batched(names, READS_AT_ONCE, strict=False):
                    some = [*map(TopicName.parse, some_names)]
                    found += filter(None, await asyncio.gather(*map(self.of_topic, some)))
                    found += filter(
                        None, [await suspended_expiry.of_topic(broker, name) for name in some]
                    )

    async def of_topic(self, name: TopicName) -> Finding | None:
        broker = self._broker
        with suppress(NotFound, ResourceNotFound):  # it was deleted meanwhile
            policies = await broker.resolver.resolve(name)
            if (
                (missing := missing_policies(policies))
                and await broker.access.allows(require_principal(), STATS, Resource.of(name))
                and (topic := await broker.catalog.find(name)) is not None
                and (policies.compacts or await self._was_compacted(name, topic.partitions))
            ):
                return outdated_configs(name.full, missing)
        return None

    async def _was_compacted(self, name: TopicName, partitions: int) -> bool:
        for one in [f"{name.full}-partition-{at}" for at in range(partitions)] or [name.full]:
            with suppress(NotFound):
                if (await TopicRepository(self._store).peek(one)).compaction.run is not None:
                    return True
        return False
