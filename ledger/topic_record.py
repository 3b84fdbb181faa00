"""The owner's access to a topic's metadata record.

The owner claims and changes the record by compare-and-set. At the first sign that another broker
owns the topic, all further writes are refused permanently (M2).
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final

from ledger.limits import LedgerLimits
from magnetar.errors import (
    AlreadyClosed,
    BadVersion,
    ConnectionLoss,
    LedgerFenced,
    MetadataError,
    NotFound,
    SessionExpired,
)
from magnetar.ids import BrokerId, LedgerId
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from metadata.activity import NO_ACTIVITY
from metadata.store import QuotaExceeded
from metadata.topic_nodes import TopicVersion
from metadata.topics import Owner, TopicRecord, TopicRepository

MAX_CLAIM_ATTEMPTS: Final = 5

MayTake = Callable[[Owner | None], Awaitable[bool]]
"""Returns whether the topic may be taken from its recorded owner."""


async def allow_any_owner(_owner: Owner | None) -> bool:
    """Allow the topic to be taken from any owner."""
    return True


@dataclass(slots=True)
class Grant:
    """A notice that the current owner is about to hand a topic over to this broker.

    `epoch` is the ownership epoch that this broker will get. `record` and `version` are the topic
    record as it was last read.
    """

    epoch: int
    record: TopicRecord
    version: TopicVersion
    changes: int = 0
    """How often the topic record has changed, as counted by the caller's metadata watch."""
    _changes_read: int = 0

    @property
    def is_stale(self) -> bool:
        return self._changes_read != self.changes

    async def refresh(self, topics: TopicRepository) -> TopicRecord:
        """Read the topic record again and return it. Raises NotFound."""
        changes = self.changes
        self.record, self.version = await topics.get(self.record.name, self.version.bucket)
        self._changes_read = changes
        return self.record


class OwnedTopic:
    """The record of a topic that this broker owns. All changes go through `update`."""

    def __init__(
        self,
        topics: TopicRepository,
        record: TopicRecord,
        version: TopicVersion,
        owner: Owner,
        clock: Clock,
        limits: LedgerLimits,
    ) -> None:
        self._topics = topics
        self._clock = clock
        self._limits = limits
        self._version = version
        self._lock = asyncio.Lock()
        self._fenced: LedgerFenced | None = None
        self._unconfirmed: TopicRecord | None = None
        """The topic record of a cancelled write, which may or may not have been applied."""
        self.record = record
        self.owner = owner
        self.activity_before = NO_ACTIVITY
        self.deleted: set[LedgerId] = set()
        """The deleted ledgers that the topic record still lists as awaiting deletion.

        The next write of the record removes them from that list, `doomed_ledgers`.
        """

    @classmethod
    async def claim(
        cls,
        topics: TopicRepository,
        topic: str,
        broker_id: BrokerId,
        incarnation: str,
        clock: Clock,
        limits: LedgerLimits,
        may_take: MayTake = allow_any_owner,
        grant: Grant | None = None,
    ) -> OwnedTopic:
        """Become the topic's owner, with a higher epoch than all earlier owners.

        Pass `grant` if the previous owner is handing the topic over. That owner may already have
        recorded this broker as its successor, which saves a metadata write.

        Raises NotFound if the topic does not exist. Raises LedgerFenced if the `may_take` callback
        forbids the takeover, or if another broker takes the topic first. Also raises ConnectionLoss
        and SessionExpired.
        """
        if grant is not None:
            owner = Owner(broker_id, incarnation, grant.epoch)
            if grant.is_stale or grant.record.owner != owner:
                await grant.refresh(topics)
            if grant.record.owner == owner:
                owned = cls(topics, grant.record, grant.version, owner, clock, limits)
                handed = grant.record.handed_over
                if handed is not None and handed.epoch == owner.epoch:
                    owned.activity_before = handed.activity
                return owned
        record, version = await topics.get(topic)
        found = record.owner
        if not await may_take(found):
            raise LedgerFenced(f"cannot take ownership of topic {topic}: it is owned by {found}")
        for _ in range(MAX_CLAIM_ATTEMPTS):
            if record.owner != found:
                break
            owner = Owner(broker_id, incarnation, found.epoch + 1 if found is not None else 1)
            claimed = replace(record, owner=owner, unloaded=None, handed_over=None)
            try:
                version = await topics.update(claimed, version)
            except BadVersion:
                record, version = await topics.get(topic)
                continue
            owned = cls(topics, claimed, version, owner, clock, limits)
            if record.unloaded is not None:
                owned.activity_before = record.unloaded.activity
            return owned
        raise LedgerFenced(
            f"cannot take ownership of topic {topic}: it was taken by {record.owner}"
        )

    @property
    def node_version(self) -> int:
        """The version of the metadata node that holds `record`."""
        return self._version.node

    def fence(self, reason: str) -> None:
        """Make all further updates fail with LedgerFenced."""
        if self._fenced is None:
            self._fenced = LedgerFenced(f"this broker no longer owns {self.record.name}: {reason}")

    async def check_owner(self) -> None:
        """Read the topic record, and raise LedgerFenced if it has a later owner."""
        try:
            record, _ = await self._topics.get(self.record.name)
        except ConnectionLoss:
            return  # the next update will show
        if record.owner is not None and record.owner.epoch > self.owner.epoch:
            self.fence(f"it was taken by {record.owner.broker_id}")
        if self._fenced is not None:
            raise self._fenced

    async def may_reference(self, ledger_id: LedgerId) -> bool:
        """Read the topic record, and return whether it lists the ledger. Return True if unsure."""
        try:
            record, _ = await self._topics.get(self.record.name)
        except NotFound:
            return False
        except MetadataError:
            return True
        return ledger_id in record.every_ledger

    async def mark_scheduled(self, ledger_id: LedgerId) -> None:
        """Mark the topic as having delayed messages, so brokers find it even when it is unloaded.

        Retries while the metadata store is unavailable. Raises LedgerFenced if the session has
        ended.
        """
        backoff = self._backoff()
        while self._fenced is None:
            try:
                return await self._topics.scheduled.mark(self.record.name, ledger_id)
            except ConnectionLoss, QuotaExceeded:
                await self._clock.sleep(backoff.next_s())
            except (AlreadyClosed, SessionExpired) as error:
                self.fence(str(error))
        raise self._fenced

    async def drop_deleted(self) -> None:
        """Remove the deleted ledgers from the topic record's list of pending deletions.

        Raises LedgerFenced.
        """
        if self.deleted:
            await self.update(
                lambda record: replace(
                    record,
                    doomed_ledgers=tuple(
                        one for one in record.doomed_ledgers if one not in self.deleted
                    ),
                )
            )

    async def update(self, change: Callable[[TopicRecord], TopicRecord]) -> TopicRecord:
        """Apply a pure function to the topic record, store the result and return it.

        Calls run one at a time, in order, and retry while the metadata store is unavailable. Raises
        LedgerFenced if another broker changed the record, the topic was deleted or the session
        ended. All later calls then raise LedgerFenced too.
        """
        async with self._lock:
            if self._fenced is not None:
                raise self._fenced
            try:
                if self._unconfirmed is not None:
                    await self._resolve_unconfirmed(self._unconfirmed)
                wanted = change(self.record)
                if wanted == self.record:
                    return wanted
                if self.deleted:
                    doomed = tuple(one for one in wanted.doomed_ledgers if one not in self.deleted)
                    wanted = replace(wanted, doomed_ledgers=doomed)
                if wanted.handed_over is not None and wanted.owner == self.owner:
                    wanted = replace(wanted, handed_over=None)
                self._unconfirmed = wanted
                self._version = await self._write(wanted)
            except (AlreadyClosed, BadVersion, NotFound, SessionExpired) as error:
                self.fence(str(error))
                assert self._fenced is not None
                raise self._fenced from error
            self.record, self._unconfirmed = wanted, None
            self.deleted.clear()
            return wanted

    async def _resolve_unconfirmed(self, unconfirmed: TopicRecord) -> None:
        """Check whether a cancelled write was applied, and if so, update the cached record.

        A change by another broker is ignored here, because the next write will detect it.
        """
        while True:
            try:
                record, version = await self._topics.get(unconfirmed.name)
                break
            except ConnectionLoss:
                if self._fenced is not None:
                    raise self._fenced from None
                await self._clock.sleep(self._limits.metadata_retry_max_s)
        if version.node == self._version.node + 1 and record == unconfirmed:
            self.record, self._version = unconfirmed, version
        self._unconfirmed = None

    def _backoff(self) -> Backoff:
        return Backoff(None, self._limits.metadata_retry_min_s, self._limits.metadata_retry_max_s)

    async def _write(self, wanted: TopicRecord) -> TopicVersion:
        backoff = self._backoff()
        lost = False
        while True:
            if self._fenced is not None:
                raise BadVersion(str(self._fenced))
            try:
                return await self._topics.update(wanted, self._version)
            except ConnectionLoss:
                lost = True
            except QuotaExceeded:
                pass  # the owner keeps the topic, and waits for room as it waits for a connection
            except BadVersion:
                if not lost:
                    raise
                version = await self._settled(wanted)
                if version is not None:
                    return version
            await self._clock.sleep(backoff.next_s())

    async def _settled(self, wanted: TopicRecord) -> TopicVersion | None:
        """Check whether a write of the topic record succeeded, after its response was lost.

        Return the record's new version if the write succeeded, or None if the record cannot be read
        now. Raises BadVersion if another process changed the record.
        """
        try:
            record, version = await self._topics.get(wanted.name)
        except ConnectionLoss:
            return None
        if version.node == self._version.node + 1 and record == wanted:
            return version
        raise BadVersion(f"the record of {wanted.name} was changed by another process")
