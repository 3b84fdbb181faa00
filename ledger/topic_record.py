"""A topic's record, held by its owner: taken and changed by CAS, and lost permanently at the first
sign of another owner (M2)."""

from __future__ import annotations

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
from magnetar.runtime.clock import Clock
from metadata.topic_nodes import TopicVersion
from metadata.topics import Owner, TopicRecord, TopicRepository

MAX_CLAIM_ATTEMPTS: Final = 5

MayTake = Callable[[Owner | None], Awaitable[bool]]
"""Whether the topic may be taken from this owner, which its record names."""


async def allow_any_owner(_owner: Owner | None) -> bool:
    """From any owner."""
    return True


@dataclass(slots=True)
class Grant:
    """The epoch under which a hand-off will name this broker, and the record as last read."""

    epoch: int
    record: TopicRecord
    version: TopicVersion
    changes: int = 0
    """Counted by whoever watches the record."""
    _changes_read: int = 0

    @property
    def is_stale(self) -> bool:
        return self._changes_read != self.changes

    async def refresh(self, topics: TopicRepository) -> TopicRecord:
        """Raises NotFound."""
        changes = self.changes
        self.record, self.version = await topics.get(self.record.name, self.version.bucket)
        self._changes_read = changes
        return self.record


class OwnedTopic:
    """The record and its version. Only `update` changes it."""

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
        """A change that may have been written: its caller was cancelled before the answer came."""
        self.record = record
        self.owner = owner
        self.deleted: set[LedgerId] = set()
        """Deleted ledgers that the next write removes from the doomed ones."""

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
        """Become the owner, with a higher epoch than all before. That takes no write if a hand-off
        named this broker as `grant` expects.

        Raises NotFound without such a topic, LedgerFenced when it may not be taken or another
        broker took it meanwhile, ConnectionLoss, SessionExpired.
        """
        if grant is not None:
            owner = Owner(broker_id, incarnation, grant.epoch)
            if grant.is_stale or grant.record.owner != owner:
                await grant.refresh(topics)
            if grant.record.owner == owner:
                return cls(topics, grant.record, grant.version, owner, clock, limits)
        record, version = await topics.get(topic)
        found = record.owner
        if not await may_take(found):
            raise LedgerFenced(f"{topic} is owned by {found}")
        for _ in range(MAX_CLAIM_ATTEMPTS):
            if record.owner != found:
                break
            owner = Owner(broker_id, incarnation, found.epoch + 1 if found is not None else 1)
            claimed = replace(record, owner=owner)
            try:
                version = await topics.update(claimed, version)
            except BadVersion:
                record, version = await topics.get(topic)
                continue
            return cls(topics, claimed, version, owner, clock, limits)
        raise LedgerFenced(f"{topic} was taken by {record.owner}")

    def fence(self, reason: str) -> None:
        """Never write again."""
        if self._fenced is None:
            self._fenced = LedgerFenced(f"this broker no longer owns {self.record.name}: {reason}")

    async def may_reference(self, ledger_id: LedgerId) -> bool:
        """False only if the record, as read now, certainly does not contain the ledger."""
        try:
            record, _ = await self._topics.get(self.record.name)
        except NotFound:
            return False
        except MetadataError:
            return True
        return ledger_id in record.every_ledger

    async def mark_scheduled(self, ledger_id: LedgerId) -> None:
        """Let brokers find the topic by its schedule when none has it loaded. Repeats the request
        while the metadata does not answer. Raises LedgerFenced when the session ended."""
        pause_s = self._limits.metadata_retry_min_s
        while self._fenced is None:
            try:
                return await self._topics.scheduled.mark(self.record.name, ledger_id)
            except ConnectionLoss:
                await self._clock.sleep(pause_s)
                pause_s = min(pause_s * 2, self._limits.metadata_retry_max_s)
            except (AlreadyClosed, SessionExpired) as error:
                self.fence(str(error))
        raise self._fenced

    async def drop_deleted(self) -> None:
        """Remove deleted ledgers from the doomed ones. Raises LedgerFenced."""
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
        """Apply a pure change to the record; calls run one at a time, in order.

        Repeats the request while the metadata does not answer. Raises LedgerFenced, now and in all
        later calls, when another broker changed the record, it was deleted, or the session ended.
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
                doomed = tuple(one for one in wanted.doomed_ledgers if one not in self.deleted)
                wanted = replace(wanted, doomed_ledgers=doomed)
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
        """Whether that change was written. If the record is neither the old one nor the changed
        one, another broker wrote it, and the next write notices."""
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

    async def _write(self, wanted: TopicRecord) -> TopicVersion:
        pause_s = self._limits.metadata_retry_min_s
        lost = False
        while True:
            if self._fenced is not None:
                raise BadVersion(str(self._fenced))
            try:
                return await self._topics.update(wanted, self._version)
            except ConnectionLoss:
                lost = True
            except BadVersion:
                if not lost:
                    raise
                version = await self._settled(wanted)
                if version is not None:
                    return version
            await self._clock.sleep(pause_s)
            pause_s = min(pause_s * 2, self._limits.metadata_retry_max_s)

    async def _settled(self, wanted: TopicRecord) -> TopicVersion | None:
        """The version that our own write got although its answer was lost; None: ask again."""
        try:
            record, version = await self._topics.get(wanted.name)
        except ConnectionLoss:
            return None
        if version.node == self._version.node + 1 and record == wanted:
            return version
        raise BadVersion(f"{wanted.name} was changed by another")
