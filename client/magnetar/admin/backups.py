"""Backups of the whole cluster."""

from magnetar.admin.backup_values import BackupList, BackupRun, BackupStatus, TopicRestore
from magnetar.admin.codec import read
from magnetar.admin.optional_names import optional_name
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb

MAX_KEEP = 1_000_000


class Backups:
    """Makes backups and restores topics, as `client.admin.backups`. It needs a superuser."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def start(self, *, full: bool = False, keep: int = 0) -> BackupRun:
        """Start a backup of the metadata and all messages. Follow it with `status`.

        Args:
            full: Copy everything again, instead of sharing objects with earlier backups.
            keep: After a success, delete all but so many of the newest backups. 0 keeps all.

        Returns:
            The backup, which has just begun.

        Raises:
            NotSupported: The broker has no store.
            ResourceInUse: Another backup is running.
        """
        check_keep(keep)
        request = pb.StartBackupRequest(full=full, keep=keep)
        reply = await invoke(self._transport, "StartBackup", request, pb.BackupReply)
        return read(BackupRun, reply.backup)

    async def status(self) -> BackupStatus:
        """Get the progress or the result of the last backup.

        Returns:
            The last backup, and the last complete one.
        """
        request = pb.BackupsRequest()
        reply = await invoke(self._transport, "GetBackupStatus", request, pb.BackupStatusReply)
        return read(BackupStatus, reply)

    async def cancel(self, backup_id: str | None = None) -> BackupRun:
        """Ask the running backup to stop. The next backup reuses what it has copied.

        A backup that has already copied everything is still completed.

        Args:
            backup_id: Cancel only this backup. None means whichever is running.

        Returns:
            The backup, which ends shortly. `status` tells how.

        Raises:
            ResourceNotFound: No such backup is running.
        """
        request = pb.CancelBackupRequest(backup_id=optional_name(backup_id, "backup_id"))
        reply = await invoke(self._transport, "CancelBackup", request, pb.BackupReply)
        return read(BackupRun, reply.backup)

    async def list(self) -> BackupList:
        """List this cluster's backups in the brokers' store.

        Returns:
            The complete backups that were made since the cluster was created or restored.

        Raises:
            NotSupported: The broker has no store.
        """
        request = pb.BackupsRequest()
        reply = await invoke(self._transport, "ListBackups", request, pb.ListBackupsReply)
        return read(BackupList, reply)

    async def restore_topic(
        self,
        topic: str,
        *,
        backup_id: str | None = None,
        new_topic: str | None = None,
        suspend_expiry: bool | None = None,
        skip_damaged: bool = False,
    ) -> TopicRestore:
        """Start to restore one topic with its positions. Follow it with `restore_status`.

        Args:
            topic: The topic's name in the backup.
            backup_id: A backup in the brokers' store. None means this cluster's newest backup
                that has the topic.
            new_topic: The name under which to restore it. None means the same name.
            suspend_expiry: Set the topic's policy `expiry_suspended`, so that old messages stay.
                False lets them expire. One of the two is required if they could expire at once.
            skip_damaged: Restore the intact parts of a damaged backup, instead of failing.

        Returns:
            The restore, which has just begun.

        Raises:
            InvalidArgument: A name is not that of a whole persistent topic, the topic would
                exceed a limit, or `suspend_expiry` is required.
            NotSupported: The broker has no store, or the new topic would be replicated.
            ResourceExists: A topic has the new name.
            ResourceInUse: Another topic is being restored.
            ResourceNotFound: No such backup has the topic.
        """
        request = pb.RestoreTopicRequest(
            source=topic,
            backup_id=optional_name(backup_id, "backup_id"),
            new_topic=optional_name(new_topic, "new_topic"),
            suspend_expiry=suspend_expiry,
            skip_damaged=skip_damaged,
        )
        reply = await invoke(self._transport, "RestoreTopic", request, pb.TopicRestoreReply)
        return read(TopicRestore, reply.restore)

    async def restore_status(self) -> TopicRestore:
        """Get the progress or the result of the last restore of a topic.

        Returns:
            The restore that was started last, at any broker.

        Raises:
            ResourceNotFound: No topic was restored.
        """
        request = pb.BackupsRequest()
        reply = await invoke(self._transport, "GetRestoreStatus", request, pb.TopicRestoreReply)
        return read(TopicRestore, reply.restore)


def check_keep(keep: int) -> None:
    """Raise InvalidArgument unless this is a valid number of backups to keep."""
    if not 0 <= keep <= MAX_KEEP:
        raise InvalidArgument(
            f"cannot keep {keep} backups; give a number from 1 to {MAX_KEEP:,}, or 0 to keep all"
        )
