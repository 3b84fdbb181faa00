"""Finds backups that have failed, or that hold up deletions for long."""

from collections.abc import Iterator
from typing import Final

from broker.service.doctor.findings import WARNING, FindingCode, magnetar, short_name
from magnetar.admin.inspection_values import Finding
from magnetar.quantity import duration
from metadata.backups import BackupsRecord, BackupState

LONG_MS: Final = 6 * 3_600_000
TRIAL_MS: Final = 86_400_000
"""For how long a failure is reported in a cluster that has completed no backup."""


def of_backups(record: BackupsRecord, now_ms: int) -> Iterator[Finding]:
    if (latest := record.latest) is None:
        return
    name, age_ms = f"backup {latest.backup_id}", now_ms - latest.started_ms
    if not latest.state.has_ended:
        if age_ms >= LONG_MS:
            retrying = latest.error and f", and is retrying: {latest.error}"
            yield Finding(
                WARNING,
                FindingCode.BACKUP_SLOW,
                f"{name} has been running for {duration(age_ms / 1000)}{retrying}",
                "no ledger or object is deleted until it ends",
                "wait if the bookies have room, or run `magnetar backup cancel`; the next backup"
                " reuses what it has copied",
                magnetar("backup status"),
            )
    elif latest.state is BackupState.FAILED:
        if (complete := record.complete) is not None or age_ms < TRIAL_MS:
            yield Finding(
                WARNING,
                FindingCode.BACKUP_FAILED,
                f"{name} failed: {latest.error}",
                "no complete backup is known"
                if complete is None
                else f"the last complete one is {duration((now_ms - complete.moment_ms) / 1000)}"
                " old",
                "remove the cause, and back up again",
                magnetar("backup"),
            )
    elif latest.error:
        yield Finding(
            WARNING,
            FindingCode.BACKUP_FAILED,
            f"{name} is complete, but {latest.error}",
            "a restore lacks their messages" if latest.lost_ledgers else "the store keeps growing",
            "remove the cause, and back up again",
            magnetar("fsck" if latest.lost_ledgers else "backup status"),
        )


def expiry_suspended(*, namespace: str = "", topic: str = "") -> Finding:
    """Report that the policy is set for a topic, for a namespace, or else for the cluster."""
    resume = "admin policies set expiry_suspended="
    scope = "the cluster"
    command = magnetar(f"{resume} --cluster")
    if topic:
        scope = short_name(topic)
        command = magnetar(resume, topic=scope)
    elif namespace:
        scope = f"namespace {namespace}"
        command = magnetar(resume, namespace=namespace)
    return Finding(
        severity=WARNING,
        code=FindingCode.EXPIRY_SUSPENDED,
        problem=f"expiry is suspended for {scope}",
        effect="not even acknowledged messages are deleted, so the disks fill up",
        remedy="read the old messages or lengthen their retention, and then resume expiry",
        command=command,
        topic=topic,
    )
