"""A new cluster without faults, of any size, that is filled from another one's backup."""

import asyncio
import random
from collections.abc import Coroutine
from dataclasses import replace
from typing import Any

from broker.topic.log.stored_entry import summary_of
from ledger.backup.repository import BackupRepository
from ledger.backup.restore import Restore, RestoreTarget
from ledger.offload.limits import OffloadLimits
from ledger.offload.store import OffloadStore
from ledger.quorum import Quorums
from magnetar.errors import MagnetarError
from magnetar.topic import TopicName
from tests.sim.backups.original import check_takeover
from tests.sim.backups.watch import RESTORED, Backup
from tests.sim.cluster_world import ClusterWorld
from tests.sim.config import Config
from tests.sim.kafka.world import KafkaBroker
from tests.sim.log_owner import LedgerUser
from tests.sim.loop import SimulationError
from tests.sim.objects.store import SimObjects
from tests.sim.processes import Process
from tests.sim.resize.world import Unwatched
from tests.sim.world import LIVENESS_LIMIT_S


class _Tool(LedgerUser):
    async def main(self) -> None:
        """Do nothing, because the world runs the restore in this process."""


class RestoredWorld(ClusterWorld):
    """It has one broker, and keeps all messages. Its seed decides whether it has a store."""

    def __init__(self, original: ClusterWorld, backup: Backup) -> None:
        chance = random.Random(f"{original.config.seed}/restored")
        bookies = chance.choice((1, 1, 3))
        config = Config(
            chance.getrandbits(32),
            "restored",
            bookies,
            Quorums(bookies, bookies, min(bookies, 2)),
            publish_target=0,
            fault_phase_s=0.0,
            faults=[],
            spread=original.config.spread,
            page_ledgers=original.config.page_ledgers,
        )
        super().__init__(config, shared=(original.loop, original.trace))
        self._original, self._backup = original, backup
        self.values, self.watch, self.healed = original.values, Unwatched(), True
        self.audit.violations = self.violations = original.violations
        self.policies = replace(self.policies, deduplication=original.policies.deduplication)
        self.process = KafkaBroker(self, "b0")
        self.broker_processes, self.brokers, self.clients = [self.process], [self.process], []

    async def restore(self) -> None:
        """Stop the original, restore its backup, and start the broker."""
        self._original.stop_everything()
        await self.initialize()
        tool = _Tool(self, "restore")
        for process in (*self.bookies, tool):
            process.start()
        await self.within("bookies start", 10.0, lambda: all(one.node for one in self.bookies))
        observers = self.service.tree.observers
        observers.remove(self.audit.observe)  # it knows only the transitions of a running cluster
        await self.run_in(tool, "the restore", self._restore(tool))
        observers.append(self.audit.observe)
        self.audit.set_back(self.service.tree)
        self._original.rare.counts[RESTORED] += 1
        self.process.start()
        await self.within("B5 the broker starts", 10.0, lambda: self.process.broker)
        await self.run_in(self.process, "loading the topics", self._check_new_ids())

    async def run_in(self, process: Process, what: str, work: Coroutine[Any, Any, Any]) -> Any:
        """Return the result of work that runs in a process of this cluster."""
        task = self.loop.spawn(process.host.run_queue, work)
        await asyncio.wait([task], timeout=LIVENESS_LIMIT_S)
        if not task.done():
            raise SimulationError(f"B5 {what} does not end in the restored cluster")
        try:
            return task.result()
        except MagnetarError as error:
            raise SimulationError(f"B5 {what} fails in the restored cluster: {error!r}") from None

    async def _restore(self, tool: _Tool) -> None:
        async def quorums_of(_topic: str) -> Quorums:
            return self.config.quorums

        repository = BackupRepository(SimObjects(self._original.offloads.service, tool.host), 2.0)
        summary = self._backup.summary
        target = RestoreTarget(
            metadata=tool.store,
            ledgers=await tool.open_ledgers(),
            offload=self.offloads and self.offloads.offloading_of(tool).store,
            summarize=summary_of,
            quorums_of=quorums_of,
        )
        await Restore(repository, summary, await repository.read_manifest(summary), target).run()
        store = OffloadStore(
            repository.objects, tool.store, tool.clock, random.Random(0), OffloadLimits()
        )
        await check_takeover(store, tool.store, self._backup.manifest)

    async def _check_new_ids(self) -> None:
        """Load each topic. What it stores next must have an id and an offset that are new."""
        audit = self._original.audit
        last_id = max({*audit.ledgers, *audit.deleted})
        for name in sorted(self.audit.topics):
            await self.process.broker.parts.locator.lookup(
                TopicName.parse(name), "", create=False, must_exist=True, load=True
            )
            topic = self.process.broker.registry.get(name)
            starts = [one.first_ordinal for one in audit.topics[name].ledgers]
            if starts and topic.log.next_ordinal < max(starts):
                self.violations.append(f"B5 {name} gives offset {topic.log.next_ordinal} again")
        backed_up = {one.ledger_id for one in self._backup.manifest.ledgers}
        if again := [one for one in self.audit.ledgers.keys() - backed_up if one <= last_id]:
            self.violations.append(f"B5 the restored cluster gives ledger id {min(again)} again")
