"""Starts the restore of a topic, and ends one whose broker has stopped. One runs at a time."""

import asyncio
import logging
from dataclasses import replace
from typing import Final

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.service.broker import Broker
from broker.service.restoring.job import Job, expiry_notes
from broker.service.restoring.plan import Request, TopicRestorePlan, plan_restore
from broker.service.restoring.publication import Publication
from ledger.backup.restore_reader import DAMAGE
from magnetar.admin.backup_values import TopicRestore
from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    MagnetarError,
    ResourceInUse,
    ResourceNotFound,
)
from metadata.brokers import BrokerRepository
from metadata.store import MetadataStore
from metadata.topic_restores import TopicRestoreRecord, TopicRestoreRepository

RETRY_S: Final = 1.0
INTERRUPTED: Final = "its broker has stopped; start it again"

_log = logging.getLogger(__name__)


class TopicRestores:
    """One broker's part in restoring topics. `run` does the work that `start` accepts."""

    def __init__(self, broker: Broker, store: MetadataStore) -> None:
        self._broker = broker
        self._store = store
        self._records = TopicRestoreRepository(store)
        self._starting = asyncio.Lock()
        self._changed = asyncio.Event()
        self._accepted: tuple[TopicRestoreRecord, TopicRestorePlan] | None = None
        self._errors: dict[int, str] = {}
        """Why this broker's last restore has failed, by its start."""

    async def start(self, request: Request) -> TopicRestore:
        """Check the request, and begin. Raises ResourceInUse, and the errors of `plan_restore`."""
        broker = self._broker
        async with self._starting:
            last, version = await self._records.read()
            if last is not None and not last.progress.has_ended:
                raise ResourceInUse(f"{last.progress.new_topic} is being restored; wait for that")
            plan = await plan_restore(broker, self._store, request)
            now_ms = max(broker.clock.wall_ms(), last.progress.started_ms + 1 if last else 0)
            progress = TopicRestore(
                topic=request.source.full,
                new_topic=request.target.full,
                backup_id=plan.summary.backup_id,
                moment_ms=plan.summary.moment_ms,
                started_ms=max(now_ms, plan.summary.moment_ms + 1),
                state="running",
                partitions=plan.partitions,
                size_bytes=plan.size_bytes,
                copied_ledgers=0,
                notes=expiry_notes(plan, now_ms),
                losses=(),
                error="",
            )
            record = TopicRestoreRecord(progress=progress, incarnation=broker.incarnation)
            self._accepted = record, plan
            try:
                await self._records.write(record, version)
            except AlreadyExists, BadVersion:
                self._accepted = None
                raise ResourceInUse("another topic's restore has just begun; wait for it") from None
            return progress

    async def status(self) -> TopicRestore:
        """Return the cluster's last restore. Raises ResourceNotFound."""
        record, _ = await self._records.read()
        if record is None:
            raise ResourceNotFound("no topic was restored; see `magnetar backup restore-topic`")
        return record.progress

    async def run(self) -> None:
        """Follow the record of the restore, until cancelled."""
        stop_watching = self._records.watch(self._changed.set)
        stop_following = self._broker.directory.on_change(self._brokers_changed)
        try:
            while True:
                self._changed.clear()
                try:
                    await self._advance()
                except MagnetarError as error:
                    _log.info("the check of topic restores was postponed: %s", error)
                    await self._broker.clock.sleep(RETRY_S)
                else:
                    await self._changed.wait()
        finally:
            stop_watching()
            stop_following()

    def _brokers_changed(self) -> None:
        if self._broker.catalog.restoring:
            self._changed.set()

    async def _advance(self) -> None:
        broker = self._broker
        record, version = await self._records.read()
        if record is None or record.progress.has_ended:
            broker.catalog.restoring = ""
            return
        broker.catalog.restoring = record.progress.new_topic
        if self._accepted is not None and self._accepted[0] == record:
            job = Job(broker, self._store, self._accepted[1], record, version)
            self._accepted = None
            self._errors = {record.progress.started_ms: await _error_of(job)}
            self._changed.set()
            return
        if record.incarnation != broker.incarnation:
            alive = await BrokerRepository(self._store).list()
            if any(other.incarnation == record.incarnation for other in alive):
                return
        record = replace(record, incarnation=broker.incarnation)
        version = await self._records.write(record, version)
        if await Publication(broker, self._store, record).finish():
            progress = replace(record.progress, state="complete")
            _log.info("restored %s from backup %s", progress.new_topic, progress.backup_id)
        else:
            error = self._errors.get(record.progress.started_ms, INTERRUPTED)
            error = error or "the topic was deleted again"
            progress = replace(record.progress, state="failed", error=error)
            _log.warning("the restore of %s has failed: %s", progress.new_topic, error)
        await self._records.write(replace(record, progress=progress), version)


async def _error_of(job: Job) -> str:
    try:
        with acting_as(SYSTEM):
            await job.run()
    except DAMAGE as error:
        return f"{error}; name another backup, or add --skip-damaged to restore the rest"
    except MagnetarError as error:
        return str(error)
    except Exception as error:  # the name and the ledgers must still be released
        _log.exception("the restore of a topic has failed")
        return repr(error)
    return ""
