"""Backs up a `World`, and restores it into another."""

import random
from dataclasses import replace

from broker.topic.log.stored_entry import summary_of
from ledger.backup.limits import BackupLimits
from ledger.backup.repository import BackupRepository
from ledger.backup.restore import Restore, RestoreTarget
from ledger.backup.restore_checks import read_restorable
from ledger.backup.restore_reader import Retries
from ledger.driver import LedgerStore
from ledger.offload.store import OffloadStore
from ledger.quorum import Quorums
from magnetar.runtime.clock import SystemClock
from metadata.backups import BackupProgress
from metadata.bookies import BookieDirectory, BookieRepository
from metadata.ledgers import LedgerRepository
from tenants.policies import TopicPolicies
from tests.broker.offloading import OFFLOAD_LIMITS
from tests.broker.world import NO_POLICIES, Node, World
from tests.ledger.cluster import LIMITS
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually

BACKUP_LIMITS = BackupLimits(retry_delay_s=0.001, max_pause_s=30)


async def broker(
    made: World, name: str = "b1", policies: TopicPolicies = NO_POLICIES, **limits: float
) -> Node:
    made.object_store = made.object_store or MemoryObjects()
    backup = replace(BACKUP_LIMITS, **limits)
    return await made.broker(name, policies, offload=OFFLOAD_LIMITS, backup=backup)


async def ended(node: Node) -> BackupProgress:
    runner = node.broker.parts.backups
    await eventually(lambda: not runner.tasks)
    return (await runner.records.read()).latest


async def backed_up(node: Node, **options: object) -> BackupProgress:
    await node.broker.parts.backups.start(**options)
    return await ended(node)


async def restore(
    made: World, objects: MemoryObjects, backup_id: str = "", retry_s: float = 0
) -> None:
    """Restore the given or the newest backup. Offloaded ledgers go to `made.object_store`."""
    session, clock, chance = made.ground.session, SystemClock(), random.Random(5)
    repository = BackupRepository(objects, 30)
    backups = (await repository.list()).backups
    summary = next(one for one in reversed(backups) if backup_id in ("", one.backup_id))
    directory = BookieDirectory(BookieRepository(session))
    await directory.start()

    async def quorums_of(_topic: str) -> Quorums:
        return Quorums()

    target = RestoreTarget(
        metadata=session,
        ledgers=LedgerStore(
            LedgerRepository(session), directory, made.ground.bookies, clock, chance, LIMITS
        ),
        offload=made.object_store
        and OffloadStore(made.object_store, session, clock, chance, OFFLOAD_LIMITS),
        summarize=summary_of,
        quorums_of=quorums_of,
    )
    try:
        manifest = await read_restorable(repository, summary)
        await Restore(repository, summary, manifest, target, Retries(clock, retry_s)).run()
    finally:
        await directory.stop()
