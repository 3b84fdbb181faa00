"""Deletes topics, and resumes interrupted deletions.

1. Set `deleting` in the topic's record. The topic now counts as deleted, even if a later step
   fails.
2. Fence the topic's ledgers, so that a former owner can confirm no more writes.
3. Delete every ledger that the record names. Offloaded ones are deleted in the background.
4. Delete the topic's policies, grants and schemas. A partition has none of its own. The deletion
   of a queue keeps the grants and the protected policies.
5. Delete the record. A later topic of the same name is a new topic.

Each step is idempotent. Only the topic's owner runs them. To resume a deletion whose owner is gone,
a broker first makes itself the owner by compare-and-set.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import replace
from itertools import batched

from broker.access.rules import PROTECTED_POLICIES
from broker.cluster.catalog.topic_catalog import TopicCatalog
from ledger.driver import LedgerStore
from ledger.offloaded_ledgers import Offloading
from magnetar.concurrency.shielded import shielded
from magnetar.errors import (
    BadVersion,
    ConnectionFailed,
    LedgerError,
    LedgerNotFound,
    MagnetarError,
    NotFound,
)
from magnetar.topic import TopicName
from metadata.brokers import BrokerRegistration
from metadata.deletion_marks import DeletionMarks
from metadata.store import MetadataStore
from metadata.topic_nodes import TopicVersion
from metadata.topics import Owner, TopicRecord, TopicRepository
from tenants.topic_settings import delete_topic_settings

DELETED_AT_ONCE = 16
"""The number of ledgers that are deleted concurrently."""

MAX_MARK_ATTEMPTS = 5

_log = logging.getLogger(__name__)


class TopicDeletion:
    """Runs the deletions of one broker.

    Every method may raise MetadataError, after which the deletion must be resumed later.
    """

    def __init__(
        self,
        store: MetadataStore,
        catalog: TopicCatalog,
        ledgers: LedgerStore,
        me: Callable[[], BrokerRegistration],
        offloading: Offloading | None = None,
    ) -> None:
        self._offloading = offloading
        self._topics = TopicRepository(store)
        self._store = store
        self._marks = DeletionMarks(store)
        self._catalog = catalog
        self._ledgers = ledgers
        self._me = me
        self._finishing: dict[str, asyncio.Task[None]] = {}
        self._forced: set[str] = set()

    async def complete(self, name: str, mine: Owner) -> None:
        """Run the remaining steps of deleting a topic that this broker owns.

        The caller must already have set `deleting` in the topic's record, and closed the log.
        """
        record, version = await self._topics.get(name)
        if record.deleting and record.owner == mine:
            await self._delete(record, version)

    async def by_force(self, name: str, reason: MagnetarError, keeps_limits: bool = False) -> None:
        """Delete a topic that cannot be loaded. The deletion proceeds even if fencing its ledgers
        fails.
        """
        _log.warning("deleting %s by force although it cannot be loaded: %s", name, reason)
        for _ in range(MAX_MARK_ATTEMPTS):  # each attempt to load the topic changes its record
            record, version = await self._topics.get(name)
            with contextlib.suppress(BadVersion):
                await self._topics.update(
                    replace(record, deleting=True, keeps_limits=keeps_limits), version
                )
                break
        else:
            raise ConnectionFailed(
                f"cannot delete {name}: its metadata keeps being changed concurrently; try again"
            )
        self._forced.add(name)
        try:
            await self.finish(name)
        finally:
            self._forced.discard(name)

    async def finish(self, name: str) -> None:
        """Resume an interrupted deletion.

        Raises ConnectionFailed if too few bookies respond to fence the topic's ledgers.
        """
        task = self._finishing.get(name)
        if task is None:
            task = asyncio.get_running_loop().create_task(self._finish(name))
            self._finishing[name] = task
            task.add_done_callback(lambda _done: self._finishing.pop(name, None))
        await shielded(task)

    async def stop(self) -> None:
        """Cancel the running deletions, and wait until they have stopped.

        Other brokers finish the cancelled deletions later.
        """
        tasks = [*self._finishing.values()]
        self.abandon()
        await asyncio.gather(*tasks, return_exceptions=True)

    def abandon(self) -> None:
        """Cancel the running deletions without waiting for them."""
        for task in self._finishing.values():
            task.cancel()

    async def _finish(self, name: str) -> None:
        me = self._me()
        try:
            record, version = await self._topics.get(name)
            if not record.deleting:
                return
            _log.info("completing the deletion of %s", name)
            # Claim this exact version, never a topic that was recreated meanwhile.
            epoch = record.owner.epoch + 1 if record.owner is not None else 1
            record = replace(record, owner=Owner(me.broker_id, me.incarnation, epoch))
            version = await self._topics.update(record, version)
        except NotFound:
            return
        except BadVersion as error:
            raise ConnectionFailed(f"another broker is deleting {name}; try again") from error
        await self._fence(record)
        await self._delete(record, version)

    async def _fence(self, record: TopicRecord) -> None:
        open_ledgers = [info.ledger_id for info in record.ledgers if not info.closed_ms]
        for ledger_id in (*open_ledgers, *record.state_ledgers, *record.schedule_ledgers):
            try:
                await self._ledgers.recover(ledger_id)
            except LedgerNotFound:
                continue
            except LedgerError as error:
                if record.name in self._forced:
                    continue
                raise ConnectionFailed(
                    f"cannot finish deleting {record.name}: fencing its ledgers failed: {error};"
                    " try again"
                ) from error

    async def _delete(self, record: TopicRecord, version: TopicVersion) -> None:
        if self._offloading is not None:
            self._offloading.cleaner.removed(one.ledger_id for one in record.ledgers if one.offload)
        ledgers = record.every_ledger
        for some in batched(ledgers, DELETED_AT_ONCE, strict=False):
            await asyncio.gather(*map(self._ledgers.delete, some))
        name = TopicName.parse(record.name)
        await self._marks.mark(record.name, record.created_ms)
        if name.partition < 0:
            await delete_topic_settings(
                self._store,
                name,
                lambda: self._is_deleting(record.name),
                kept_policies=PROTECTED_POLICIES if record.keeps_limits else (),
                keeps_grants=record.keeps_limits,
            )
        try:
            await self._topics.delete(record.name, version)
        except NotFound, BadVersion:
            return  # another broker finished it
        _log.info("deleted %s and its %d ledgers", record.name, len(ledgers))
        await self._catalog.notify_deleted(name)

    async def _is_deleting(self, name: str) -> bool:
        try:
            return (await self._topics.get(name))[0].deleting
        except NotFound:
            return False
