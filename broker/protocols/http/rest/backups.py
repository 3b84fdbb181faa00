"""Routes for backups. Pulsar has no equivalent."""

from http import HTTPStatus
from typing import Final

from broker.protocols.http.rest.models import Count, Model, Name
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.admin.backup_values import BackupList, BackupRun, BackupStatus, TopicRestore

ROUTES: Final = RouteTable()


class BackupOptions(Model):
    """`full` shares nothing with earlier backups. After a success, the newest `keep` remain."""

    full: bool = False
    keep: Count = 0


class BackupChoice(Model):
    """Selects a backup. Without an id, it is the one that is running."""

    backup_id: Name = ""


class RestoreOptions(Model):
    """By default, the topic keeps its name, and comes from the newest backup that has it.

    `suspendExpiry` is required if restored messages could expire at once.
    """

    topic: str
    backup_id: Name = ""
    new_topic: Name = ""
    suspend_expiry: bool | None = None
    skip_damaged: bool = False


@ROUTES.add(
    "POST",
    "/admin/v2/backups/restore",
    ops.Backups.restore_topic,
    body=RestoreOptions,
    in_use=HTTPStatus.CONFLICT,
)
async def _restore(call: Call) -> TopicRestore:
    """Start to restore one topic."""
    return await call.administration.backups.restore_topic(**dict(call.body))


@ROUTES.add("GET", "/admin/v2/backups/restore", ops.Backups.restore_status)
async def _restore_status(call: Call) -> TopicRestore:
    """Get the progress or the result of the last restore of a topic."""
    return await call.administration.backups.restore_status()


@ROUTES.add("GET", "/admin/v2/backups", ops.Backups.list)
async def _list(call: Call) -> BackupList:
    """List the cluster's backups in the store."""
    return await call.administration.backups.list()


@ROUTES.add(
    "POST",
    "/admin/v2/backups",
    ops.Backups.start,
    body=BackupOptions | None,
    in_use=HTTPStatus.CONFLICT,
)
async def _start(call: Call) -> BackupRun:
    """Start a backup."""
    options = call.body or BackupOptions()
    return await call.administration.backups.start(full=options.full, keep=options.keep)


@ROUTES.add("GET", "/admin/v2/backups/status", ops.Backups.status)
async def _status(call: Call) -> BackupStatus:
    """Get the progress or the result of the last backup."""
    return await call.administration.backups.status()


@ROUTES.add("POST", "/admin/v2/backups/cancel", ops.Backups.cancel, query=BackupChoice)
async def _cancel(call: Call) -> BackupRun:
    """Ask the running backup to stop."""
    return await call.administration.backups.cancel(call.query.backup_id)
