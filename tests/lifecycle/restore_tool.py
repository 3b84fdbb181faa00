"""Restores a backup from an object store in memory, as `magnetar restore` does from a bucket."""

from random import Random

from broker.topic.log.stored_entry import summary_of
from ledger.backup.repository import BackupRepository
from ledger.backup.restore import Restore, RestoreTarget
from ledger.bookie_client import FramedBookieClient
from ledger.driver import LedgerStore
from ledger.offload.limits import OffloadLimits
from ledger.offload.store import OffloadStore
from ledger.quorum import Quorums
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieRepository
from metadata.cluster import ClusterKeys, read_cluster
from metadata.ledgers import LedgerRepository
from metadata.store import MetadataStore
from serverlib.runtime.tcp import TcpNetwork
from tests.memory_objects import MemoryObjects


async def restore_backup(
    metadata: MetadataStore, objects: MemoryObjects, backup_id: str, clock: Clock, random: Random
) -> None:
    """Fill a cluster whose bookies run. Its offloaded ledgers go to the same store."""

    async def quorums_of(_topic: str) -> Quorums:
        return Quorums(1, 1, 1)

    limits, keys = OffloadLimits(), ClusterKeys()
    repository = BackupRepository(objects, limits.timeout_s)
    [summary] = [one for one in (await repository.list()).backups if one.backup_id == backup_id]
    keys.update(await read_cluster(metadata))
    directory = BookieRepository(metadata).directory()
    await directory.start()
    client = FramedBookieClient(TcpNetwork(), directory.address, keys, clock, random)
    target = RestoreTarget(
        metadata=metadata,
        ledgers=LedgerStore(LedgerRepository(metadata), directory, client, clock, random),
        offload=OffloadStore(objects, metadata, clock, random, limits),
        summarize=summary_of,
        quorums_of=quorums_of,
    )
    try:
        await Restore(repository, summary, await repository.read_manifest(summary), target).run()
    finally:
        await client.close()
        await directory.stop()
