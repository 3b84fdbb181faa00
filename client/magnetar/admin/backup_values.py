"""The result types of the calls about backups."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BackupRun:
    """The progress or the result of one backup.

    Attributes:
        backup_id: The id, which `magnetar restore` takes.
        broker_id: The broker that makes the backup.
        location: The folder or bucket, as that broker names it.
        started_ms: When it began.
        state: `reading_metadata`, `copying` or `deleting_old`, and finally `complete`, `failed` or
            `cancelled`.
        moment_ms: The time that the backup stands for, or 0 if it is not yet known.
        paused_ms: For how long acknowledgements were delayed to fix that moment.
        ended_ms: When it ended, or 0 if it runs or its broker has stopped.
        topics: The number of topics and partitions.
        ledgers: The number of ledgers.
        copied_ledgers: How many of them are done.
        lost_ledgers: How many of them the cluster has lost, so that the backup lacks them.
        size_bytes: The size of the ledgers that are done.
        uploaded_bytes: The size of the entries that no earlier backup had.
        deleted_backups: The number of older backups that it has deleted.
        error: Why it failed, or why a step is being retried. A complete backup has an error if it
            lacks ledgers, or if older backups could not be deleted.
    """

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

    @property
    def has_ended(self) -> bool:
        """Whether it is complete, has failed or was cancelled."""
        return self.state in ("complete", "failed", "cancelled")


@dataclass(frozen=True, slots=True)
class BackupStatus:
    """The last backups of a cluster.

    Attributes:
        latest: The backup that was started last, or None if there was none.
        complete: The last backup that was completed, or None. It can be the same one.
    """

    latest: BackupRun | None
    complete: BackupRun | None


@dataclass(frozen=True, slots=True)
class StoredBackup:
    """A complete backup in a store.

    Attributes:
        backup_id: The id, which `magnetar restore` takes.
        series: The name under which one cluster stores its backups. It changes with each restore.
        moment_ms: The time that the backup stands for.
        topics: The number of topics and partitions.
        ledgers: The number of ledgers.
        lost_ledgers: How many of them the cluster had lost, so that the backup lacks them.
        size_bytes: The size of the ledgers, including what it shares with other backups.
        uploaded_bytes: The size of the entries that no earlier backup had.
    """

    backup_id: str
    series: str
    moment_ms: int
    topics: int
    ledgers: int
    lost_ledgers: int
    size_bytes: int
    uploaded_bytes: int


@dataclass(frozen=True, slots=True)
class BackupList:
    """The complete backups in a store.

    Attributes:
        location: The folder or bucket.
        backups: The backups, oldest first.
        unreadable: For each further backup, why its summary cannot be read.
    """

    location: str
    backups: tuple[StoredBackup, ...]
    unreadable: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TopicRestore:
    """The progress or the result of restoring one topic.

    Attributes:
        topic: The topic's name in the backup.
        new_topic: The name under which it is restored.
        backup_id: The backup that is read.
        moment_ms: The time that the backup stands for.
        started_ms: When the restore began. It is higher for each restore of a cluster.
        state: `running`, and finally `complete` or `failed`. A failed restore leaves no topic.
        partitions: The number of partitions, or 0.
        size_bytes: The topic's size in the backup.
        copied_ledgers: The number of ledgers that are written.
        notes: What the operator should know, such as what expires at once.
        losses: The damaged parts that were skipped.
        error: Why it failed.
    """

    topic: str
    new_topic: str
    backup_id: str
    moment_ms: int
    started_ms: int
    state: str
    partitions: int
    size_bytes: int
    copied_ledgers: int
    notes: tuple[str, ...]
    losses: tuple[str, ...]
    error: str

    @property
    def has_ended(self) -> bool:
        """Whether it is complete or has failed."""
        return self.state in ("complete", "failed")
