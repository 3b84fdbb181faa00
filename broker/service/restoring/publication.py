"""Creates a restored topic's metadata, or removes what an unfinished restore has left (B7).

The topic's own record comes last, and decides the outcome. The restore's start is the creation time
of all its records, which tells them from those of other topics with the same name.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from broker.service.broker import Broker
from broker.service.restoring.partition_copy import PartitionCopy
from broker.service.restoring.plan import TopicRestorePlan
from magnetar.concurrency.together import for_each
from magnetar.errors import NotFound, ResourceExists
from magnetar.ids import LedgerId
from magnetar.topic import TopicName
from metadata.partitioned_topics import (
    AnyTopicRecord,
    PartitionedTopicRecord,
    PartitionedTopicRepository,
)
from metadata.schemas import SchemaHistory, SchemaRepository
from metadata.store import MetadataStore
from metadata.subscriptions import SubscriptionRepository, subscriptions_in
from metadata.tenants import PoliciesRecord, PolicyRepository
from metadata.topic_restores import TopicRestoreRecord, TopicRestoreRepository
from metadata.topics import TopicRecord, TopicRepository

AT_ONCE: Final = 16


class Publication:
    """The metadata of the restore that `record` describes. Methods may raise MetadataError."""

    def __init__(self, broker: Broker, store: MetadataStore, record: TopicRestoreRecord) -> None:
        self._broker = broker
        self._store = store
        self._record = record
        self._name = TopicName.parse(record.progress.new_topic)
        self._created_ms = record.progress.started_ms
        self._topics = TopicRepository(store)
        self._partitioned = PartitionedTopicRepository(store)
        self._subscriptions = SubscriptionRepository(store)

    async def create(
        self,
        plan: TopicRestorePlan,
        copies: Sequence[PartitionCopy],
        confirm: Callable[[], Awaitable[None]],
    ) -> None:
        """Create the topic. `confirm` must fail if another broker has taken the restore over."""

        async def with_schemas(current: SchemaHistory) -> SchemaHistory:
            if plan.schemas is None or current not in (SchemaHistory(), plan.schemas):
                raise ResourceExists(f"{self._name.full} has just got a schema; use another name")
            return plan.schemas

        await self._change_policies(lambda own: {**own, **self._record.added_policies})
        if plan.schemas is not None:
            await SchemaRepository(self._store).change(self._name, with_schemas)
        if not isinstance(plan.whole, PartitionedTopicRecord):
            await confirm()
            await self._topics.create(copies[0].record)
            return
        whole = replace(
            plan.whole, name=self._name.full, created_ms=self._created_ms, undeleted_partitions=0
        )
        may_be_missing = any(copy.has_earlier_state for copy in copies)
        for subscription in subscriptions_in(plan.nodes, plan.whole).values():
            partitions = 0 if may_be_missing else subscription.partitions
            await self._subscriptions.put(whole, replace(subscription, partitions=partitions))
        await for_each(self._topics.create, [copy.record for copy in copies], AT_ONCE)
        await confirm()
        await self._partitioned.create(whole)

    async def finish(self) -> bool:
        """Return whether the topic was created, and undo everything if not. It can be repeated."""
        whole = await self._find(self._name)
        is_created = whole is not None and whole.created_ms == self._created_ms
        partitions = self._record.progress.partitions
        used: set[LedgerId] = set()

        async def settle(name: TopicName) -> None:
            found = await self._find(name)
            if not isinstance(found, TopicRecord) or found.created_ms != self._created_ms:
                return
            record, version = await self._topics.get(name.full)
            if not is_created and record.owner is None:
                await self._topics.delete(name.full, version)
                return
            used.update(record.every_ledger)
            runs = [run.ledger_id for run in record.schedule_runs]
            for ledger_id in record.schedule_ledgers or runs:
                await self._topics.scheduled.mark(name.full, ledger_id)

        names = [self._name.with_partition(index) for index in range(partitions)] or [self._name]
        await for_each(settle, names, AT_ONCE)
        if not is_created:
            unused = PartitionedTopicRecord(self._name.full, partitions, self._created_ms)
            await self._subscriptions.delete_all(unused)
        if whole is None:
            await self._remove_settings()
        restores = TopicRestoreRepository(self._store)

        async def release(ledger_id: LedgerId) -> None:
            if not is_created and ledger_id not in used:
                await self._broker.ledgers.delete(ledger_id)
            await restores.remove_ledger(ledger_id)

        await self._broker.catalog.notify_changed(self._name)
        await for_each(release, sorted(await restores.ledgers()), AT_ONCE)
        return is_created

    async def _remove_settings(self) -> None:
        async def is_missing() -> bool:
            return await self._find(self._name) is None

        added = self._record.added_policies
        await self._change_policies(
            lambda own: {name: value for name, value in own.items() if added.get(name) != value}
        )
        if self._record.adds_schemas:
            await SchemaRepository(self._store).delete(self._name, is_missing)

    async def _change_policies(
        self, change: Callable[[Mapping[str, Any]], Mapping[str, Any]]
    ) -> None:
        repository = PolicyRepository(self._store)
        record = PoliciesRecord()
        version: int | None = None
        with suppress(NotFound):
            record, version = await repository.get_topic(self._name.full)
        changed = replace(record, policies=change(record.policies))
        if changed == record:
            return
        if changed == PoliciesRecord():
            await repository.delete_topic(self._name.full, version)
        else:
            await repository.put_topic(self._name.full, changed, version)

    async def _find(self, name: TopicName) -> AnyTopicRecord | None:
        try:
            return await self._partitioned.read(name.full)
        except NotFound:
            return None
