"""Routes for backups. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from http import HTTPStatus
from typing import Final

from broker.protocols.http.rest.models import Count, Model
from broker.protocols.http.rest.route import Call, RouteTable

ROUTES: Final = RouteTable()


class BackupOptions(Model):
    """`full` shares nothing with earlier backups. After a success, the newest `keep` remain."""

    full: bool = False
    keep: Count = 0


class BackupChoice(Model):
    """Selects a backup. Without an id, it is the one that is running."""

    backup_id: str = ""


class BackupRun(Model):
    """The progress or the result of a backup. It stands for the time `momentMs`."""

    backup_id: str
    broker_id: str
    location: str
    started_ms: int
    state: str
    moment_ms: int
    paused_ms: int
    ended_ms: int
    topics: int
    ledgers: int
    copied_ledgers: int
    lost_ledgers: int
    size_bytes: int
    uploaded_bytes: int
    deleted_backups: int
    error: str


class BackupStatus(Model):
    """The backup that was started last, and the last complete one."""

    latest: BackupRun | None
    complete: BackupRun | None


class StoredBackup(Model):
    """A complete backup in the store."""

    backup_id: str
    series: str
    moment_ms: int
    topics: int
    ledgers: int
    lost_ledgers: int
    size_bytes: int
    uploaded_bytes: int


class BackupList(Model):
    """The cluster's backups, oldest first, and why any others cannot be read."""

    location: str
    backups: list[StoredBackup]
    unreadable: list[str]


class RestoreOptions(Model):
    """By default, the topic keeps its name, and comes from the newest backup that has it."""

    topic: str
    backup_id: str = ""
    new_topic: str = ""
    suspend_expiry: bool = False
    skip_damaged: bool = False


class TopicRestore(Model):
    """The progress or the result of restoring a topic. `losses` names skipped, damaged parts."""

    topic: str
    new_topic: str
    backup_id: str
    moment_ms: int
    started_ms: int
    state: str
    partitions: int
    size_bytes: int
    copied_ledgers: int
    notes: list[str]
    losses: list[str]
    error: str


@ROUTES.add(
    "POST",
    "/admin/v2/backups/restore",
    "backups.restore",
    body=RestoreOptions,
    in_use=HTTPStatus.CONFLICT,
)
async def _restore(call: Call) -> TopicRestore:
    """Start to restore one topic."""
    return TopicRestore(
        **asdict(await call.administration.backups.restore_topic(**dict(call.body)))
    )


@ROUTES.add("GET", "/admin/v2/backups/restore", "backups.list")
async def _restore_status(call: Call) -> TopicRestore:
    """Get the progress or the result of the last restore of a topic."""
    return TopicRestore(**asdict(await call.administration.backups.restore_status()))


@ROUTES.add("GET", "/admin/v2/backups", "backups.list")
async def _list(call: Call) -> BackupList:
    """List the cluster's backups in the store."""
    return BackupList(**asdict(await call.administration.backups.list()))


@ROUTES.add(
    "POST",
    "/admin/v2/backups",
    "backups.start",
    body=BackupOptions | None,
    in_use=HTTPStatus.CONFLICT,
)
async def _start(call: Call) -> BackupRun:
    """Start a backup."""
    options = call.body or BackupOptions()
    run = await call.administration.backups.start(full=options.full, keep=options.keep)
    return BackupRun(**asdict(run))


@ROUTES.add("GET", "/admin/v2/backups/status", "backups.list")
async def _status(call: Call) -> BackupStatus:
    """Get the progress or the result of the last backup."""
    return BackupStatus(**asdict(await call.administration.backups.status()))


@ROUTES.add("POST", "/admin/v2/backups/cancel", "backups.cancel", query=BackupChoice)
async def _cancel(call: Call) -> BackupRun:
    """Ask the running backup to stop."""
    return BackupRun(**asdict(await call.administration.backups.cancel(call.query.backup_id)))
