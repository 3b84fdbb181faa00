"""The checks before a restore. They change nothing."""

from collections.abc import Sequence
from typing import Final

from ledger.backup.manifest import Manifest, Summary
from ledger.backup.mirror import Mirror
from ledger.backup.repository import BackupRepository
from magnetar.errors import (
    NotEnoughBookies,
    NotSupported,
    ResourceExists,
    ResourceInUse,
    ResourceNotFound,
)
from metadata import paths
from metadata.backups import unfinished_restore
from metadata.brokers import BrokerRepository
from metadata.cluster import DEFAULT_NAMESPACE, DEFAULT_TENANT, read_cluster
from metadata.ledgers import LedgerRepository
from metadata.levels import LEVEL
from metadata.peers import decode_peers
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRecord, TenantRecord, decode_namespace, decode_tenant
from metadata.topics import all_topics

RESERVE_BYTES: Final = 1 << 30
"""What a bookie keeps free by default, up to a tenth of its disk."""
_USE_EMPTY: Final = "restore into a new cluster or an empty folder"


async def read_restorable(repository: BackupRepository, summary: Summary) -> Manifest:
    """Return a backup's manifest, if this release can read it and the store has its segments."""
    if summary.level > LEVEL:
        raise NotSupported(f"backup {summary.backup_id} is from a newer release; upgrade first")
    manifest = await repository.read_manifest(summary)
    stored = await repository.segments(summary.series)
    missing = [
        (ledger, segment)
        for ledger in manifest.ledgers
        for segment in ledger.segments
        if segment not in stored.get(ledger.ledger_id, ())
    ]
    for ledger, segment in missing:
        key = repository.segment(summary.series, ledger.ledger_id, segment.name).key
        raise ResourceNotFound(
            f"{len(missing):,} of the segments of backup {summary.backup_id} are missing or have"
            f" the wrong size, such as {key} of {ledger.topic}; put them back, restore another"
            " backup, or add --skip-damaged to restore the other ledgers"
        )
    return manifest


async def require_restorable_into(store: MetadataStore, backup_id: str) -> bool:
    """Return whether the cluster has an unfinished restore of this backup, or False if it is empty.

    An empty cluster may have a name and policies. Raises NotFound, ResourceInUse or ResourceExists.
    """
    await read_cluster(store)
    await require_no_broker(store)
    if (unfinished := await unfinished_restore(store)) == backup_id:
        return True
    if unfinished is not None:
        raise ResourceExists(
            f"the restore of backup {unfinished} is unfinished; name that backup to finish it, or"
            f" {_USE_EMPTY}"
        )
    async for topic in all_topics(store):
        raise ResourceExists(f"the target has topics, such as {topic.name}; {_USE_EMPTY}")
    if await LedgerRepository(store).next_id():
        raise ResourceExists(
            f"the target has had ledgers, whose ids its bookies may remember; {_USE_EMPTY}"
        )
    await (mirror := Mirror(store)).read_all()
    for path, value in sorted(mirror.nodes.items()):
        if value and not _is_initial(path, value):
            raise ResourceExists(
                f"the target has users, tenants, permissions or other settings, such as {path};"
                f" {_USE_EMPTY}"
            )
    return False


def _is_initial(path: str, value: bytes) -> bool:
    if path == paths.tenant(DEFAULT_TENANT):
        return decode_tenant(value) == TenantRecord(DEFAULT_TENANT)
    if path == paths.namespace(DEFAULT_TENANT, DEFAULT_NAMESPACE):
        return decode_namespace(value) == NamespaceRecord(DEFAULT_TENANT, DEFAULT_NAMESPACE)
    if path == paths.PEERS:
        return not decode_peers(value).peers
    return path in (
        paths.CLUSTER_POLICIES,
        paths.topic_generation(DEFAULT_TENANT, DEFAULT_NAMESPACE),
    )


async def require_no_broker(store: MetadataStore) -> None:
    """Raise ResourceInUse if a broker is registered."""
    if brokers := await BrokerRepository(store).list():
        names = ", ".join(one.broker_id for one in brokers)
        raise ResourceInUse(f"brokers are running ({names}); stop them, but not the bookies")


def require_space(
    ledgers: Sequence[tuple[int, int]],
    disks: Sequence[tuple[int, int]],
    other_remedy: str = "give --object-store for the ledgers that were offloaded",
) -> None:
    """Raise NotEnoughBookies unless the (size, copies) fit on the disks' (free, total) bytes."""
    one_copy = sum(size_bytes for size_bytes, _ in ledgers)
    needed = sum(size_bytes * copies for size_bytes, copies in ledgers)
    # No disk takes two copies of a ledger. A total of 0 is unknown.
    usable = sum(
        min(max(free - min(RESERVE_BYTES, total // 10), 0), one_copy) if total else one_copy
        for free, total in disks
    )
    if usable < needed:
        raise NotEnoughBookies(
            f"too little disk space: the ledgers need {needed:,} bytes with their copies, and"
            f" {usable:,} can be used; use larger disks or more bookies, or {other_remedy}"
        )
