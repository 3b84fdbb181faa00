"""The records about backups: the running one, the last results, and the deletions that wait."""

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import Final

from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    ConnectionLoss,
    NotFound,
    ResourceInUse,
    ResourceNotFound,
    SessionExpired,
)
from magnetar.ids import LedgerId
from metadata import paths
from metadata.batching import in_batches
from metadata.cas import MAX_ATTEMPTS, create_settled, delete_settled, put_settled
from metadata.declarations import MayBeAbsent
from metadata.records import RecordCodec, decode_field, encode_record
from metadata.store import MetadataStore, child_names

MAX_ERROR_CHARACTERS: Final = 2_000


class BackupState(StrEnum):
    """What a backup is doing, or how it ended."""

    READING_METADATA = "reading_metadata"
    COPYING = "copying"
    DELETING_OLD = "deleting_old"
    COMPLETE = "complete"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def has_ended(self) -> bool:
        return self in (BackupState.COMPLETE, BackupState.FAILED, BackupState.CANCELLED)


@dataclass(frozen=True, slots=True)
class BackupProgress:
    """The progress or the result of one backup.

    `moment_ms` is the time that the backup stands for, once that is known. `uploaded_bytes` omits
    what earlier backups had. A complete backup has an `error` if ledgers were lost in the cluster,
    or if older backups could not be deleted. A running one has an error while it retries a step.
    """

    backup_id: MayBeAbsent[str]
    broker_id: MayBeAbsent[str]
    location: MayBeAbsent[str]
    started_ms: MayBeAbsent[int]
    state: BackupState = BackupState.READING_METADATA
    moment_ms: MayBeAbsent[int] = 0
    paused_ms: MayBeAbsent[int] = 0
    ended_ms: MayBeAbsent[int] = 0
    topics: MayBeAbsent[int] = 0
    ledgers: MayBeAbsent[int] = 0
    copied_ledgers: MayBeAbsent[int] = 0
    lost_ledgers: MayBeAbsent[int] = 0
    size_bytes: MayBeAbsent[int] = 0
    uploaded_bytes: MayBeAbsent[int] = 0
    deleted_backups: MayBeAbsent[int] = 0
    error: MayBeAbsent[str] = ""


@dataclass(frozen=True, slots=True)
class BackupsRecord:
    """The newest backup, and the newest one that is complete."""

    latest: BackupProgress | None = None
    complete: BackupProgress | None = None


_BACKUPS: Final = RecordCodec("backups", BackupsRecord)
encode_backups: Final = _BACKUPS.encode
decode_backups: Final = _BACKUPS.decode


def _interrupted(record: BackupsRecord) -> BackupsRecord:
    """Return the record with the result of a backup that has lost the lock, unless it has ended."""
    if (latest := record.latest) is None or latest.state.has_ended:
        return record
    cause = f"broker {latest.broker_id} stopped or lost its session"
    if latest.state is BackupState.DELETING_OLD:
        error = f"older backups were not all deleted: {cause}"
        latest = replace(latest, state=BackupState.COMPLETE, error=error)
        return BackupsRecord(latest, latest)
    error = f"{cause}; start the backup again"
    return replace(record, latest=replace(latest, state=BackupState.FAILED, error=error))


async def is_backup_running(store: MetadataStore) -> bool:
    """Return whether a backup may still read what a topic no longer lists (B2).

    Call it after the write that removed the ledger from its topic. A backup that starts later does
    not need the ledger.
    """
    return await _value(store, paths.RUNNING_BACKUP) is not None


async def running_backup(store: MetadataStore) -> str:
    """Return the id of the backup for which deletions wait. It is empty if none is running."""
    value = await _value(store, paths.RUNNING_BACKUP)
    return "" if value is None else decode_field("running backup", value, "backup", str)


async def unfinished_restore(store: MetadataStore) -> str | None:
    """Return the id of the backup whose restore has begun and not ended, or None."""
    value = await _value(store, paths.UNFINISHED_RESTORE)
    return None if value is None else decode_field("restore", value, "backup", str)


async def _value(store: MetadataStore, path: str) -> bytes | None:
    try:
        return (await store.get(path)).value
    except NotFound:
        return None


class Backups:
    """Stores the progress of backups, and lets one run at a time. Calls raise MetadataError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self) -> BackupsRecord:
        """Return the record. A backup whose broker has lost its session counts as ended."""
        record = await self._read()
        if (latest := record.latest) is None or latest.state.has_ended:
            return record
        if await self._has_lock(latest.backup_id):
            return record
        record = await self._read()  # it may have ended meanwhile
        if (now := record.latest) and now.backup_id == latest.backup_id and not now.state.has_ended:
            return _interrupted(record)
        return record

    async def write(self, progress: BackupProgress) -> None:
        """Store the progress, unless a later backup has begun."""
        progress = replace(progress, error=progress.error[:MAX_ERROR_CHARACTERS])
        for _ in range(MAX_ATTEMPTS):
            with suppress(AlreadyExists, BadVersion):
                return await self._write(progress)
        raise ConnectionLoss("cannot store the backup's progress: another broker writes it too")

    async def _write(self, progress: BackupProgress) -> None:
        try:
            node = await self._store.get(paths.BACKUPS)
        except NotFound:
            node = None
        old = BackupsRecord() if node is None else decode_backups(node.value)
        if old.latest is not None and old.latest.backup_id != progress.backup_id:
            await self.confirm_lock(progress.backup_id)
            old = _interrupted(old)
        complete = progress if progress.state is BackupState.COMPLETE else old.complete
        value = encode_backups(BackupsRecord(progress, complete))
        if node is None:
            await create_settled(self._store, paths.BACKUPS, value)
        else:
            await put_settled(self._store, paths.BACKUPS, value, node.version)

    async def _read(self) -> BackupsRecord:
        value = await _value(self._store, paths.BACKUPS)
        return BackupsRecord() if value is None else decode_backups(value)

    async def lock(self, backup_id: str) -> None:
        """Keep other backups from starting, and ledgers and objects from being deleted.

        The lock ends with the session. Raises ResourceInUse. Call `unlock` after any error too.
        """
        try:
            await self._store.create(paths.RUNNING_BACKUP, _lock_value(backup_id), ephemeral=True)
        except AlreadyExists:
            raise ResourceInUse(
                "another backup is running; wait for its end, or run `magnetar backup cancel`"
            ) from None

    async def confirm_lock(self, backup_id: str) -> None:
        """Raise SessionExpired unless this backup has had the lock all the time.

        This is a write, so the session's later reads are not stale.
        """
        for _ in range(MAX_ATTEMPTS):
            try:
                lock = await self._store.get(paths.RUNNING_BACKUP)
                if lock.value not in _lock_values(backup_id):
                    break
                await self._store.put(paths.RUNNING_BACKUP, lock.value, lock.version)
            except BadVersion:
                continue  # another task of this backup
            except NotFound:
                break
            return
        else:
            raise ConnectionLoss("cannot confirm the backup's lock: too many concurrent writers")
        raise SessionExpired("the broker lost its metadata session; start the backup again")

    async def unlock(self, backup_id: str) -> None:
        """Release the lock if this backup has it."""
        if await self._has_lock(backup_id):
            with suppress(NotFound):
                await delete_settled(self._store, paths.RUNNING_BACKUP)

    async def cancel(self, backup_id: str = "") -> BackupProgress:
        """Ask the running backup to stop, and return its progress. Raises ResourceNotFound.

        The backup keeps the lock until it has stopped.
        """
        for _ in range(MAX_ATTEMPTS):
            latest = (await self.read()).latest
            if latest is None or latest.state.has_ended or backup_id not in ("", latest.backup_id):
                named = f" with the id {backup_id!r:.100}" if backup_id else ""
                raise ResourceNotFound(f"no backup{named} is running")
            backup_id = latest.backup_id
            with suppress(BadVersion, NotFound):
                lock = await self._store.get(paths.RUNNING_BACKUP)
                if lock.value in _lock_values(backup_id):
                    value = _lock_value(backup_id, cancelled=True)
                    await self._store.put(paths.RUNNING_BACKUP, value, lock.version)
                    return latest
        raise ConnectionLoss("cannot cancel the backup: too many concurrent writers; try again")

    async def is_cancelled(self, backup_id: str) -> bool:
        """Return whether the backup was asked to stop."""
        value = await _value(self._store, paths.RUNNING_BACKUP)
        return value == _lock_value(backup_id, cancelled=True)

    async def _has_lock(self, backup_id: str) -> bool:
        return await _value(self._store, paths.RUNNING_BACKUP) in _lock_values(backup_id)


def _lock_value(backup_id: str, cancelled: bool = False) -> bytes:
    return encode_record({"backup": backup_id, "cancelled": cancelled})


def _lock_values(backup_id: str) -> tuple[bytes, bytes]:
    return _lock_value(backup_id), _lock_value(backup_id, cancelled=True)


class DeferredLedgers:
    """The ledgers whose deletion waits for the end of a backup. Calls raise MetadataError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def add(self, ledger_id: LedgerId) -> None:
        with suppress(AlreadyExists):
            await create_settled(self._store, paths.deferred_ledger(ledger_id), b"")

    async def remove(self, ledger_id: LedgerId) -> None:
        with suppress(NotFound):
            await delete_settled(self._store, paths.deferred_ledger(ledger_id))

    async def list(self) -> AsyncIterator[LedgerId]:
        children = partial(child_names, self._store)
        folder = paths.DEFERRED_LEDGERS
        buckets = [f"{folder}/{name}" for name in await children(folder)]
        async for _, names in in_batches(children, buckets):
            for name in names:
                yield LedgerId(int(name))
