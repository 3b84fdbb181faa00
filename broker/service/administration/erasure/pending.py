"""Finishes the deletions that brokers have begun, which bookies cannot know about."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from broker.service.broker import Broker
from ledger.driver import DELETIONS_AT_ONCE
from magnetar.concurrency.together import for_each
from magnetar.errors import NotFound, ResourceInUse, TopicNotFound
from magnetar.ids import LedgerId
from magnetar.topic import TopicName
from metadata.backups import DeferredLedgers
from metadata.partitioned_topics import PartitionedTopicRecord, PartitionedTopicRepository
from metadata.store import MetadataStore
from metadata.topics import all_topics


async def finish_deletions(
    broker: Broker, store: MetadataStore, resume_deletion: Callable[[str], Awaitable[None]]
) -> None:
    """Delete the record of each ledger that counts as deleted. Raises MagnetarError.

    `resume_deletion` finishes the deletion of a partitioned topic, if that has begun.
    """

    async def finish_partitioned(topic: str) -> bool:
        with suppress(NotFound, TopicNotFound):  # another broker has finished it
            record = await PartitionedTopicRepository(store).read(topic)
            if not (isinstance(record, PartitionedTopicRecord) and record.deleting):
                return False
            await resume_deletion(topic)
        return True

    partitioned = await _finish_plain(broker, store)
    if any([await finish_partitioned(topic) for topic in partitioned]):
        await _finish_plain(broker, store)  # the owners may still be deleting some partitions
    await _delete_deferred(broker, store)


async def _finish_plain(broker: Broker, store: MetadataStore) -> list[str]:
    """Finish what the records of topics and partitions name. Return the partitioned topics."""
    deleting: list[str] = []
    doomed: list[LedgerId] = []
    partitioned: dict[str, None] = {}
    async for record in all_topics(store):
        doomed += record.doomed_ledgers
        if record.deleting:
            deleting.append(record.name)
        if (name := TopicName.parse(record.name)).partition >= 0:
            partitioned[name.base.full] = None

    async def delete(ledger_id: LedgerId) -> None:
        if await broker.ledgers.exists(ledger_id):  # the list keeps it until the next write
            await broker.ledgers.delete(ledger_id)

    await for_each(broker.parts.deletion.finish, deleting, DELETIONS_AT_ONCE)
    await for_each(delete, doomed, DELETIONS_AT_ONCE)
    return [*partitioned]


async def _delete_deferred(broker: Broker, store: MetadataStore) -> None:
    deferred = DeferredLedgers(store)
    before = {one async for one in deferred.list()}
    await broker.ledgers.delete_deferred()
    if left := before & {one async for one in deferred.list()}:
        raise ResourceInUse(
            f"a running backup keeps {len(left):,} deleted ledgers; wait for its end, or run"
            " `magnetar backup cancel`"
        )
