"""Runs a backup in a broker, and stores its progress where every broker can read it."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from random import Random
from typing import Any, Final

from ledger.backup.copier import Copier, Wanted, ledgers_of
from ledger.backup.cut import Cut, Cutter, SendCut, TooManyPauses
from ledger.backup.limits import BackupLimits
from ledger.backup.manifest import BackedUpLedger, Manifest, Summary
from ledger.backup.mirror import topics_in
from ledger.backup.rechecks import Rechecks
from ledger.backup.repository import BackupRepository
from ledger.driver import LedgerStore
from ledger.offload.limits import OffloadLimits
from ledger.offload.store import OffloadStore
from magnetar.admin.backups import check_keep
from magnetar.concurrency.together import for_each
from magnetar.errors import (
    AlreadyClosed,
    ConnectionLoss,
    EntryDamaged,
    EntryNotFound,
    EntryUnknown,
    InvalidArgument,
    LedgerNotFound,
    MagnetarError,
    NotSupported,
    SessionExpired,
)
from magnetar.runtime.clock import Clock, yield_to_loop
from metadata.backups import BackupProgress, Backups, BackupsRecord, BackupState
from metadata.brokers import BrokerDirectory
from metadata.cluster import read_cluster
from metadata.levels import LEVEL
from metadata.original import OriginalRepository
from metadata.restorations import Restorations
from metadata.store import MetadataStore
from serverlib.retries import retried
from serverlib.runtime.object_store import ObjectStore, ObjectStoreError
from serverlib.throttle import Throttle

PROGRESS_INTERVAL_S: Final = 0.5
DEFERRED_INTERVAL_S: Final = 15.0
READ_INTERVAL_S: Final = 10.0
MAX_DELAY_FACTOR: Final = 16
_PERMANENT: Final = (AlreadyClosed, InvalidArgument, NotSupported, SessionExpired, TooManyPauses)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupContext:
    """What a backup needs from its broker."""

    broker_id: str
    objects: ObjectStore | None
    metadata: MetadataStore
    ledgers: LedgerStore
    offload: OffloadStore | None
    directory: BrokerDirectory
    send_cut: SendCut
    clock: Clock
    random: Random
    limits: BackupLimits
    transfers: OffloadLimits


class BackupRunner:
    """Starts this broker's backups. At most one runs in the cluster."""

    def __init__(self, context: BackupContext) -> None:
        self._context = context
        self.records = Backups(context.metadata)
        self.tasks: list[asyncio.Task[None]] = []
        """The tasks to cancel when the broker stops."""
        self.has_store = context.objects is not None
        self.last_record = BackupsRecord()
        """What `run_reads` has last read, for metrics."""
        self.last_moment_ms = 0
        """The moment of the last complete backup, or else of the one that was restored."""

    def repository(self) -> BackupRepository:
        """Return the backups in this broker's store. Raises NotSupported if it has no store."""
        if self._context.objects is None:
            raise NotSupported(
                "this broker has no store for backups; start all brokers with --object-store or"
                " --backup-store"
            )
        return BackupRepository(self._context.objects, self._context.transfers.timeout_s)

    async def series(self) -> str:
        """Return the name of the series to which this cluster's backups belong (B4)."""
        store = self._context.metadata
        cluster_id, end = (
            (await read_cluster(store)).cluster_id,
            (await Restorations(store).read()).end,
        )
        return f"{cluster_id}-{end:x}" if end else cluster_id

    async def start(self, *, full: bool = False, keep: int = 0) -> BackupProgress:
        """Start a backup in the background. Its moment is after this call began.

        With `full`, it shares nothing with earlier backups. If `keep` is not 0, only so many of the
        newest backups remain after a success. Raises NotSupported, ResourceInUse or MetadataError.
        """
        context, repository = self._context, self.repository()
        check_keep(keep)
        job = _Job(context, repository, self.records, await self.series(), full, keep)
        task = asyncio.get_running_loop().create_task(job.run(), name="backup")
        self.tasks.append(task)
        task.add_done_callback(self.tasks.remove)
        either: list[asyncio.Future[Any]] = [task, job.started]
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if not job.started.done():
            raise ConnectionLoss("the broker is stopping; start the backup at another one")
        if (error := job.started.result()) is not None:
            raise error
        return job.progress

    async def read_status(self) -> None:
        """Update `last_record` and `last_moment_ms`. Raises MetadataError."""
        self.last_record = await self.records.read()
        last = self.last_record.complete or await OriginalRepository(self._context.metadata).read()
        self.last_moment_ms = last.moment_ms if last else 0

    async def run_reads(self) -> None:
        """Keep `last_record` current, until cancelled."""
        while True:
            with suppress(MagnetarError):
                await self.read_status()
            await self._context.clock.sleep(READ_INTERVAL_S)

    async def run_deferred(self, is_chosen: Callable[[], bool]) -> None:
        """Delete the deferred ledgers that no backup's end has deleted, until cancelled.

        A backup's broker may have stopped, or a deletion was deferred just as the backup ended.
        """
        while True:
            await self._context.clock.sleep(DEFERRED_INTERVAL_S)
            if is_chosen():
                await _delete_deferred(self._context.ledgers)


async def _delete_deferred(ledgers: LedgerStore) -> None:
    try:
        await ledgers.delete_deferred()
    except MagnetarError as error:
        _log.info("deleting the ledgers that waited for a backup was postponed: %s", error)


class _Cancelled(Exception):
    """An operator has cancelled the backup."""


class _Job:
    def __init__(
        self,
        context: BackupContext,
        repository: BackupRepository,
        records: Backups,
        series: str,
        full: bool,
        keep: int,
    ) -> None:
        self._context = context
        self._repository = repository
        self._records = records
        self._series = series
        self._full = full
        self._keep = keep
        now_ms = context.clock.wall_ms()
        started = datetime.fromtimestamp(now_ms // 1000, UTC)
        self._id = f"{started:%Y%m%d-%H%M%S}-{context.random.getrandbits(24):06x}"
        self._confirm_lock = partial(records.confirm_lock, self._id)
        self._copier: Copier | None = None
        self._cancellation: asyncio.Timeout | None = None
        self._retrying = ""
        """The error of a step that is being retried."""
        self.progress = BackupProgress(
            self._id, context.broker_id, repository.objects.location, now_ms
        )
        self.started: asyncio.Future[MagnetarError | None] = (
            asyncio.get_running_loop().create_future()
        )

    async def run(self) -> None:
        try:
            await self._records.lock(self._id)
            await self._records.write(self.progress)
        except MagnetarError as error:
            self.started.set_result(error)
        else:
            self.started.set_result(None)
            await self._run_locked()
        while True:  # or else nothing would be deleted until the session ends
            try:
                await self._records.unlock(self._id)
                break
            except AlreadyClosed:
                return
            except MagnetarError:
                await self._context.clock.sleep(self._context.limits.retry_delay_s)
        await _delete_deferred(self._context.ledgers)

    async def _run_locked(self) -> None:
        reporting = asyncio.get_running_loop().create_task(self._report(), name="backup progress")
        try:
            await self._back_up()
            self._change(state=BackupState.COMPLETE)
            _log.info("backup %s is complete", self._id)
        except _Cancelled:
            self._change(state=BackupState.CANCELLED)
            _log.info("backup %s was cancelled", self._id)
        except Exception as error:
            is_defect = not isinstance(error, MagnetarError)
            _log.error("backup %s failed: %s", self._id, error, exc_info=is_defect)
            self._change(state=BackupState.FAILED, error=repr(error) if is_defect else str(error))
        finally:
            reporting.cancel()
        await asyncio.wait([reporting])
        self._change(ended_ms=self._context.clock.wall_ms())
        try:
            await self._retried(lambda: self._records.write(self.progress), locked=False)
        except MagnetarError as error:
            _log.warning("the result of backup %s was not stored: %s", self._id, error)

    @asynccontextmanager
    async def _cancellable(self) -> AsyncIterator[None]:
        """Let `_report` interrupt the block, which then raises _Cancelled."""
        try:
            async with asyncio.timeout(None) as scope:
                self._cancellation = scope
                yield
        except TimeoutError:
            if scope.expired():
                raise _Cancelled from None
            raise
        finally:
            self._cancellation = None

    async def _back_up(self) -> None:
        async with self._cancellable():
            manifest, summary = await self._copy()
        await self._retried(self._confirm_lock)
        await self._retried(partial(self._repository.write_summary, summary))
        if lost := [one for one in manifest.ledgers if one.lost]:
            self._change(
                error=f"it lacks {len(lost):,} ledgers that the cluster has lost, such as"
                f" {lost[0].ledger_id} of {lost[0].topic}: {lost[0].lost}. No older backup"
                " was deleted"
            )
        elif self._keep:
            await self._delete_old(summary)

    async def _copy(self) -> tuple[Manifest, Summary]:
        """Store everything but the summary."""
        repository, series = self._repository, self._series
        earlier = await repository.list(series)  # not retried, so that a wrong set-up fails at once
        if not (earlier.backups or self._full):
            await self._require_same_store()
        cut = await self._cut()
        wanted: list[Wanted] = []
        topics = 0
        for topics, record in enumerate(topics_in(cut.nodes), 1):
            wanted += ledgers_of(record)
            if topics % 200 == 0:
                await yield_to_loop()
        self._change(
            state=BackupState.COPYING,
            moment_ms=cut.moment_ms,
            paused_ms=cut.paused_ms,
            topics=topics,
            ledgers=len(wanted),
        )
        previous = earlier.backups[-1] if earlier.backups else None
        manifest = Manifest(cut.nodes, await self._copy_all(cut, wanted, earlier.backups))
        size_bytes, checksum = await self._retried(
            partial(repository.write_manifest, series, self._id, manifest)
        )
        progress = self.progress
        summary = Summary(
            backup_id=self._id,
            series=series,
            number=previous.number + 1 if previous else 1,
            moment_ms=cut.moment_ms,
            level=LEVEL,
            next_ledger_id=cut.next_ledger_id,
            topics=topics,
            ledgers=len(wanted),
            lost_ledgers=progress.lost_ledgers,
            size_bytes=progress.size_bytes,
            uploaded_bytes=progress.uploaded_bytes,
            manifest_bytes=size_bytes,
            manifest_sha256=checksum,
        )
        return manifest, summary

    async def _require_same_store(self) -> None:
        """Raise ObjectStoreError if the series has vanished, as it does with a missing mount."""
        repository = self._repository
        last = (await self._retried(self._records.read)).complete
        if last is None or last.location != repository.objects.location:
            return
        restorations = await self._retried(Restorations(self._context.metadata).read)
        if restorations.last_noticed_ms >= last.started_ms:
            return  # a restore has begun a new series
        if not await repository.has_series(self._series):
            raise ObjectStoreError(
                f"the previous backup, {last.backup_id}, is missing from {last.location}, and so"
                " are all older ones; mount the store on every broker, or run"
                " `magnetar backup --full` if they were removed on purpose"
            )

    async def _cut(self) -> Cut:
        context = self._context
        cutter = Cutter(
            backup_id=self._id,
            store=context.metadata,
            ledgers=context.ledgers,
            directory=context.directory,
            send=context.send_cut,
            sync=self._confirm_lock,
            max_pause_s=context.limits.max_pause_s,
        )
        try:
            return await self._retried(cutter.cut)
        finally:
            await cutter.end()

    async def _copy_all(
        self, cut: Cut, wanted: list[Wanted], earlier: Sequence[Summary]
    ) -> tuple[BackedUpLedger, ...]:
        context = self._context
        pace = Throttle(context.clock, context.limits.rate_bytes).spend
        rechecks = Rechecks(self._repository, self._series, pace)
        self._copier = copier = Copier(
            repository=self._repository,
            series=self._series,
            cut=cut,
            ledgers=context.ledgers,
            offload=context.offload,
            random=context.random,
            block_bytes=context.transfers.block_bytes,
            pace=pace,
            rechecks=rechecks,
        )
        if not self._full:
            await self._retried(
                partial(
                    rechecks.prepare,
                    earlier,
                    keep=self._keep,
                    period=context.limits.recheck_period,
                    at_once=context.limits.uploads,
                )
            )
        copied: list[BackedUpLedger] = []

        async def copy_twice(one: Wanted) -> BackedUpLedger:
            with suppress(EntryNotFound, LedgerNotFound):
                return await copier.copy(one)
            await context.clock.sleep(context.limits.retry_delay_s)
            try:
                return await copier.copy(one)
            except (EntryNotFound, LedgerNotFound) as error:
                await self._confirm_lock()  # without it, the ledger may just have been deleted
                return BackedUpLedger(one.ledger_id, one.topic, lost=str(error))

        async def copy(one: Wanted) -> None:
            try:
                ledger = await self._retried(partial(copy_twice, one))
            except EntryDamaged as error:  # only now, because wrong bytes can be transient (O4)
                ledger = BackedUpLedger(one.ledger_id, one.topic, lost=str(error))
                self._retrying = ""
            except EntryUnknown as error:
                raise EntryUnknown(
                    f"cannot copy {one.topic}: {error}; bring its bookies or its store back, or"
                    " delete the topic"
                ) from error
            copied.append(ledger)
            self._change(
                copied_ledgers=len(copied),
                lost_ledgers=self.progress.lost_ledgers + bool(ledger.lost),
                size_bytes=self.progress.size_bytes + ledger.size_bytes,
            )
            await yield_to_loop()

        await for_each(copy, wanted, context.limits.uploads)
        return tuple(sorted(copied, key=lambda one: one.ledger_id))

    async def _delete_old(self, newest: Summary) -> None:
        self._change(state=BackupState.DELETING_OLD)

        async def delete() -> int:
            listing = await self._repository.list(self._series)
            if listing.unreadable:
                raise InvalidArgument(
                    f"cannot read {listing.unreadable[0]}; delete that object to give up its backup"
                )
            if newest not in listing.backups:
                raise ObjectStoreError("the store does not list the new backup")
            kept = {newest, *listing.backups[-self._keep :]}
            return await self._repository.delete_except(
                self._series, kept, listing.backups, self._confirm_lock
            )

        try:
            async with self._cancellable():
                self._change(deleted_backups=await self._retried(delete))
        except _Cancelled:
            self._change(error="older backups were not all deleted, because it was cancelled")
        except MagnetarError as error:
            self._change(error=f"older backups were not all deleted: {error}")

    async def _retried[Result](
        self, step: Callable[[], Awaitable[Result]], locked: bool = True
    ) -> Result:
        limits, has_failed = self._context.limits, False

        async def note(error: BaseException) -> None:
            nonlocal has_failed
            has_failed = True
            _log.warning("backup %s: retrying: %s", self._id, error)
            if locked:
                self._retrying = str(error)
                with suppress(ConnectionLoss):
                    await self._confirm_lock()

        result = await retried(
            step,
            lambda error: isinstance(error, MagnetarError) and not isinstance(error, _PERMANENT),
            self._context.clock,
            first_s=limits.retry_delay_s,
            max_s=limits.retry_delay_s * MAX_DELAY_FACTOR,
            limit_s=limits.retry_s,
            before_pause=note,
        )
        if has_failed:
            self._retrying = ""
        return result

    async def _report(self) -> None:
        while True:
            await self._context.clock.sleep(PROGRESS_INTERVAL_S)
            self._change()
            with suppress(MagnetarError):
                await self._records.write(replace(self.progress, error=self._retrying))
            with suppress(MagnetarError):
                is_cancelled = await self._records.is_cancelled(self._id)
                if is_cancelled and (scope := self._cancellation) and not scope.expired():
                    scope.reschedule(0)

    def _change(self, **changes: Any) -> None:
        uploaded_bytes = 0 if self._copier is None else self._copier.uploaded_bytes
        self.progress = replace(self.progress, uploaded_bytes=uploaded_bytes, **changes)
